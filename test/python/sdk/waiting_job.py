"""Runs trials with more workers than the quota allows, until its input ends.

It prints "round" whenever as many trials as workers have passed, and finally "passed" or an error.
Its argument is the number of retries that the SDK may use. See TestPythonJobUnderReloads and TestPythonJobUnderElections.
"""

import asyncio
import itertools
import os
import sys
import traceback

from e2b import AsyncSandbox, Sandbox

WORKERS = 6
RETRIES = int(sys.argv[1])
COUNT = "for n in 1 2 3 4 5; do echo $n; echo $n >>/tmp/log; sleep 0.1; done"
passed = itertools.count(1)


async def work(flavor, run, ended):
    """Repeats a trial. run runs a method of the SDK."""
    while not ended.done():
        sandbox = await run(flavor.create, timeout=600, request_timeout=660, retries=RETRIES)
        await run(sandbox.files.write, "/tmp/log", "0\n")
        assert (await run(sandbox.commands.run, COUNT)).stdout.split() == list("12345"), "output was lost or repeated"
        assert (await run(sandbox.files.read, "/tmp/log")).split() == list("012345"), "a command ran twice"
        await run(sandbox.set_timeout, 600)
        assert await run(sandbox.kill) or RETRIES  # a repeated kill may find no sandbox
        if next(passed) % WORKERS == 0:
            print("round", flush=True)


async def main():
    ended = asyncio.ensure_future(asyncio.to_thread(sys.stdin.read))
    flavors = [(Sandbox, asyncio.to_thread), (AsyncSandbox, lambda f, *a, **k: f(*a, **k))]
    try:
        await asyncio.gather(*(work(*flavors[i % 2], ended) for i in range(WORKERS)))
        print("passed", flush=True)
    except Exception:
        print(traceback.format_exc(), flush=True)
    os._exit(0)  # a thread may still wait for input


asyncio.run(main())
