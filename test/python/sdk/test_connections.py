"""The connections of one process. It has 1,024 file descriptors, and an HTTPS_PROXY whose use fails the test."""

import asyncio
import os
import resource
import subprocess
import sys

from conftest import call

COMMANDS = 300


async def test_many_open_commands(create):
    """All are in one sandbox, so that they share an origin with E2B_DOMAIN too."""
    assert resource.getrlimit(resource.RLIMIT_NOFILE) == (1024, 1024) and os.environ["HTTPS_PROXY"]
    sandbox = await create(memory_mb=2048)
    await call(sandbox.commands.run("mkfifo /tmp/gate"))
    gate = await call(sandbox.commands.run("exec sleep 900 3<>/tmp/gate", background=True, timeout=0))
    commands = []
    for n in range(COMMANDS):
        script = f"exec </tmp/gate; echo >>/tmp/waiting; read line; echo {n}"
        commands.append(await call(sandbox.commands.run(script, shell=["/bin/sh", "-c"], background=True, timeout=0)))
    while len(await call(sandbox.files.read("/tmp/waiting"))) < COMMANDS:
        await asyncio.sleep(0.1)
    assert len(await call(sandbox.commands.list())) == COMMANDS + 1
    await call(gate.kill())
    assert [(await call(command.wait())).stdout for command in commands] == [f"{n}\n" for n in range(COMMANDS)]


def test_killed_sandboxes_leave_no_connections():
    """The process has the SDK's own expiry of idle connections, like one on another computer."""
    program = """
import os, time
from e2b import Sandbox

def use():
    with Sandbox.create() as sandbox:
        command = sandbox.commands.run("sleep 0.1", background=True)
        sandbox.files.write("a", "b")
        command.wait()
    assert not sandbox.is_running()

use()
before = len(os.listdir("/proc/self/fd"))
for _ in range(10):
    use()
while len(os.listdir("/proc/self/fd")) > before + 2:
    time.sleep(0.1)
"""
    subprocess.run([sys.executable, "-c", program], env=os.environ | {"E2B_KEEPALIVE_EXPIRY": ""}, check=True, timeout=120)
