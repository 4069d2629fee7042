"""Tests the sessions of the OpenAI Agents SDK, which requires an old version of e2b."""

import io
from pathlib import Path

import pytest
import pytest_asyncio
from agents.extensions.sandbox import E2BSandboxClient, E2BSandboxClientOptions
from agents.sandbox import Manifest
from agents.sandbox.entries import File
from e2b import Sandbox

pytestmark = pytest.mark.asyncio(loop_scope="module")
client = E2BSandboxClient()


@pytest_asyncio.fixture(loop_scope="module")
async def start():
    sessions = []

    async def start(**options):
        manifest = Manifest(entries={"answer.py": File(content=b"print('answer', 6 * 9)\n")})
        sessions.append(await client.create(manifest=manifest, options=E2BSandboxClientOptions(sandbox_type="e2b", **options)))
        await sessions[-1].start()
        return sessions[-1]

    yield start
    for session in sessions:
        Sandbox.kill(session.state.sandbox_id)


async def test_commands_and_files(start):
    session = await start()
    result = await session.exec("python3 answer.py; echo wrong >&2; exit 3")
    assert (result.stdout, result.stderr, result.exit_code) == (b"answer 54\n", b"wrong\n", 3)
    await session.write(Path("new/bytes"), io.BytesIO(bytes(range(256))))
    assert (await session.read(Path("new/bytes"))).read() == bytes(range(256))


async def test_terminal(start):
    session = await start()
    update = await session.pty_exec_start("test -t 0 && read file && python3 $file", tty=True, yield_time_s=0.25)
    output, chars = b"", "answer.py\n"
    for _ in range(60):
        update = await session.pty_write_stdin(session_id=update.process_id, chars=chars, yield_time_s=1)
        output, chars = output + update.output, ""
        if b"answer 54" in output:
            break
    assert b"answer 54" in output


async def test_pause_on_exit_retains_processes(start):
    session = await start(pause_on_exit=True)
    pid = int((await session.exec("setsid sleep 1000 >/dev/null 2>&1 & echo $!")).stdout)
    await session.aclose()
    assert Sandbox.get_info(session.state.sandbox_id).state == "paused"
    resumed = await client.resume(client.deserialize_session_state(client.serialize_session_state(session.state)))
    await resumed.start()
    assert (await resumed.exec(f"cat /proc/{pid}/comm")).stdout == b"sleep\n"


@pytest.mark.parametrize("persistence", ["tar", "snapshot"])
async def test_workspace_moves_to_another_session(start, persistence):
    first, second = [await start(workspace_persistence=persistence) for _ in range(2)]
    await first.exec("sed -i s/9/7/ answer.py")
    await second.hydrate_workspace(await first.persist_workspace())
    assert (await second.exec("python3 answer.py")).stdout == b"answer 42\n"
