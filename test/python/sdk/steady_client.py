"""Uses a sandbox through both flavors of the SDK until its input ends. It prints "ready", and then "passed" or an error.

See TestPythonSDKUnderMaintenance.
"""

import asyncio
import itertools
import os
import sys
import traceback

from e2b import AsyncSandbox, Sandbox

COUNT = "n=0; while [ ! -e /tmp/stop ]; do echo $((n++)); sleep 0.05; done; echo end $n; exit 3"


async def use(sandbox, run, path, started, ended):
    """Keeps one command open, while it repeats short ones and file calls. run runs a method of the sandbox."""
    counter = await run(sandbox.commands.run, COUNT, background=True, timeout=0)
    waiting = asyncio.ensure_future(run(counter.wait))
    started.set()
    for n in itertools.count():
        await run(sandbox.commands.run, f"echo {n} >>{path}.log")
        data = f"{n}\n" * 20_000
        await run(sandbox.files.write, path, data)
        assert await run(sandbox.files.read, path) == data
        await run(sandbox.set_timeout, 600)
        if ended.done():
            break
        await asyncio.sleep(0.05)
    assert (await run(sandbox.files.read, path + ".log")).split() == [str(i) for i in range(n + 1)], "a command ran twice"
    await run(sandbox.files.write, "/tmp/stop", "")
    [result] = await asyncio.gather(waiting, return_exceptions=True)
    assert getattr(result, "exit_code", None) == 3, repr(result)
    *lines, last = result.stdout.splitlines()
    assert lines == [str(i) for i in range(len(lines))] and last == f"end {len(lines)}", "output was lost or repeated"


async def main(sandbox_id):
    ended = asyncio.ensure_future(asyncio.to_thread(sys.stdin.read))
    started = [asyncio.Event(), asyncio.Event()]

    async def announce():
        for event in started:
            await event.wait()
        print("ready", flush=True)

    try:
        await asyncio.gather(
            use(Sandbox.connect(sandbox_id), asyncio.to_thread, "/tmp/sync", started[0], ended),
            use(await AsyncSandbox.connect(sandbox_id), lambda f, *a, **k: f(*a, **k), "/tmp/async", started[1], ended),
            announce(),
        )
        print("passed", flush=True)
    except Exception:
        print(traceback.format_exc(), flush=True)
    os._exit(0)  # a thread may still wait for input or for a command


asyncio.run(main(sys.argv[1]))
