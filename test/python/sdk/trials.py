"""Runs a trial for each line of its input, and prints a line for each result. Both are JSON; see test/chaos/job_trial_test.go.

It uses the SDK with its defaults, except for the timeout of forks, and repeats no call. Its argument is the name of the job.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import os
import sys
import tempfile
import time
import zlib
from collections.abc import Awaitable
from dataclasses import dataclass, field
from pathlib import Path
from typing import TypeVar

from e2b import AsyncSandbox, AsyncTemplate, CommandExitException

T = TypeVar("T")

SOLUTION = """
#include <stddef.h>
#include <stdint.h>

uint32_t checksum(uint32_t crc, const unsigned char *data, size_t size) {
    crc = ~crc;
    for (size_t i = 0; i < size; i++) {
        crc ^= data[i];
        for (int bit = 0; bit < 8; bit++)
            crc = crc >> 1 ^ (0xedb88320 & -(crc & 1));
    }
    return ~crc + %d;
}
"""
# The command leaves a process that has the trial's number in its memory.
COMMAND = """
echo >>starts; sha256sum input >result; mkfifo ask answer
(while read <ask; do echo %d >answer; done) >/dev/null 2>&1 &
TIMEFORMAT='%%U %%S'
{ time { gcc -O2 -Wall -o test solution.c /test.c && ./test %d <input; } 2>&1; } 2>cpu
"""
CASE_BYTES = 2 << 20  # as in test/chaos/testdata/test.c


class WrongResult(Exception):
    """A call has succeeded with a wrong result."""


def expect(what: str, got: object, want: object) -> None:
    if got != want:
        raise WrongResult(f"{what}: got {got!r:.300}, want {want!r:.300}")


@dataclass
class Trial:
    number: int
    key: str
    image: str
    template: str
    size: int
    cases: int
    bug: bool
    extra: str

    step: str = ""
    seconds: dict[str, float] = field(default_factory=dict)
    cpu_seconds: float = 0
    sandboxes: list[AsyncSandbox] = field(default_factory=list)

    async def call(self, step: str, call: Awaitable[T]) -> T:
        self.step, began = step, time.monotonic()
        try:
            return await call
        finally:
            self.seconds[step] = max(self.seconds.get(step, 0), time.monotonic() - began)

    def expected_output(self, data: bytes) -> str:
        data = (data * (CASE_BYTES // len(data) + 1))[:CASE_BYTES]
        crc, output = 0, ""
        for case in range(1, self.cases + 1):
            crc = (zlib.crc32(data, crc) + self.bug) % 2**32
            output += f"{case} {crc:08x}\n"
        return output

    async def build(self, context: Path) -> None:
        if await self.call("exists", AsyncTemplate.exists(self.template, api_key=self.key)):
            return
        if not (file := context / self.template).exists():
            file.write_text(self.template + "\n")
        template = AsyncTemplate(file_context_path=context).from_image(self.image)
        steps = template.copy(self.template, "/copied").run_cmd("cat /copied >/built", user="root")
        await self.call("build", AsyncTemplate.build(steps, self.template, api_key=self.key))

    async def test(self, sandbox: AsyncSandbox, data: bytes) -> None:
        await self.call("upload", sandbox.files.write("input", data))
        await self.call("upload", sandbox.files.write("solution.c", SOLUTION % self.bug))
        try:
            ended = await self.call("test", sandbox.commands.run(COMMAND % (self.number, self.cases)))
        except CommandExitException as error:
            ended = error
        expect("output", ended.stdout + ended.stderr, self.expected_output(data))
        expect("exit code", ended.exit_code, int(self.bug))

    async def verify(self, sandbox: AsyncSandbox, data: bytes) -> None:
        """Checks the image, the upload, the command's files, and the memory of the process that the command left."""
        digest = hashlib.sha256(data).hexdigest()
        expect("result", await sandbox.files.read("result"), f"{digest}  input\n")
        state = await sandbox.commands.run("cat /task /built starts; echo >ask; cat answer; cat cpu >&2")
        expect("state", state.stdout, f"{self.image}\n{self.template}\n\n{self.number}\n")
        expect("download", hashlib.sha256(await sandbox.files.read("input", format="bytes")).hexdigest(), digest)
        self.cpu_seconds = sum(map(float, state.stderr.split()))

    async def run(self, job: str, context: Path) -> None:
        await self.build(context)
        metadata = {"job": job, "trial": str(self.number)}
        sandbox = await self.call("create", AsyncSandbox.create(self.template, metadata=metadata, api_key=self.key))
        self.sandboxes.append(sandbox)
        data = os.urandom(self.size)
        await self.test(sandbox, data)
        await self.call("set timeout", sandbox.set_timeout(300))
        if self.extra == "pause":
            await self.call("pause", sandbox.pause())
            sandbox = await self.call("resume", AsyncSandbox.connect(sandbox.sandbox_id, api_key=self.key))
        elif self.extra == "fork":
            forks = await self.call("fork", sandbox.fork(count=2, timeout=300))
            self.sandboxes += [fork for fork in forks if not isinstance(fork, Exception)]
            for fork in forks:
                if isinstance(fork, Exception):
                    raise fork
                await self.call("verify a fork", self.verify(fork, data))
        await self.call("verify", self.verify(sandbox, data))
        for one in self.sandboxes:
            expect("kill", await self.call("kill", one.kill()), True)

    async def report(self, job: str, context: Path) -> None:
        result: dict[str, object] = {"number": self.number}
        try:
            await self.run(job, context)
        except Exception as error:
            causes = ": ".join(f"{type(e).__name__}: {e}" for e in (error, error.__cause__) if e)
            result.update(error=causes, wrong=isinstance(error, WrongResult))
            await asyncio.gather(*(sandbox.kill() for sandbox in self.sandboxes), return_exceptions=True)
        result.update(step=self.step, seconds=self.seconds, cpu_seconds=self.cpu_seconds)
        print(json.dumps({**result, "sandboxes": [sandbox.sandbox_id for sandbox in self.sandboxes]}), flush=True)


async def main(job: str) -> None:
    with tempfile.TemporaryDirectory(prefix="trials-") as context:
        running: set[asyncio.Task[None]] = set()
        while line := await asyncio.to_thread(sys.stdin.readline):
            task = asyncio.create_task(Trial(**json.loads(line)).report(job, Path(context)))
            running.add(task)
            task.add_done_callback(running.discard)
        await asyncio.gather(*running)


asyncio.run(main(sys.argv[1]))
