"""Commands, terminals and files."""

import io
import random

import e2b
import pyqwest
import pytest
from conftest import call, eventually
from e2b.api.client_sync import get_pyqwest_transport


async def test_command_results(sandbox):
    result = await call(sandbox.commands.run("echo $WORD $PWD; echo é >&2", envs={"WORD": "one"}, cwd="/tmp"))
    assert (result.stdout, result.stderr, result.exit_code) == ("one /tmp\n", "é\n", 0)
    assert (await call(sandbox.commands.run("echo $0", shell=["/bin/sh", "-c"]))).stdout == "/bin/sh\n"
    with pytest.raises(e2b.CommandExitException) as failure:
        await call(sandbox.commands.run("exit 7"))
    assert failure.value.exit_code == 7
    with pytest.raises(e2b.TimeoutException):
        await call(sandbox.commands.run("sleep 300", timeout=0.5))


async def test_input(sdk, sandbox):
    chunks = [str(n % 10) * 10_000 for n in range(20)]
    command = await call(sandbox.commands.run("cat", background=True, stdin=True))
    assert [p.pid for p in await call(sandbox.commands.list())] == [command.pid]
    await call(sandbox.commands.send_stdin(command.pid, "first"))
    if sdk.is_async:
        async with sandbox.commands.stream_input(command.pid) as stream:
            for chunk in chunks:
                await stream.send(chunk)
    else:
        sandbox.commands.stream_input(command.pid, chunks)
    await call(sandbox.commands.close_stdin(command.pid))
    assert (await call(command.wait())).stdout == "first" + "".join(chunks)


async def test_a_kill_ends_open_commands(sandbox):
    command = await call(sandbox.commands.run("sleep 300", background=True))
    await call(sandbox.kill())
    with pytest.raises(e2b.SandboxException, match="killed"):
        await call(command.wait())


def test_unread_output_blocks_no_other_call():
    """With HTTP/2, three unread responses would use up the window of the sandbox's connection."""
    with e2b.Sandbox.create() as sandbox:
        unread = [sandbox.commands.run("head -c 8000000 /dev/zero", background=True, timeout=0) for _ in range(4)]
        for _ in range(10):
            assert len(sandbox.commands.run("head -c 1000000 /dev/zero").stdout) == 1_000_000
        assert [len(command.wait().stdout) for command in unread] == [8_000_000] * 4


def test_protocols():
    """The proxy recognizes the SDK by its TLS handshake. At the API, HTTP/2 lets calls survive a server's restart."""
    with e2b.Sandbox.create() as sandbox:
        config = sandbox.connection_config
        client = pyqwest.SyncClient(get_pyqwest_transport(None))
        with client.stream("GET", sandbox.envd_api_url + "/health", headers=config.sandbox_headers) as response:
            assert (response.status, response.http_version) == (204, pyqwest.HTTPVersion.HTTP1)
        with client.stream("GET", config.api_url + "/health") as response:
            assert (response.http_version == pyqwest.HTTPVersion.HTTP2) == config.api_url.startswith("https:")


async def test_terminal(sdk, sandbox):
    seen = []
    listen = {"on_data": seen.append} if sdk.is_async else {}
    terminal = await call(sandbox.pty.create(e2b.PtySize(rows=24, cols=80), **listen))
    await call(sandbox.pty.resize(terminal.pid, e2b.PtySize(rows=30, cols=100)))
    await call(sandbox.pty.send_stdin(terminal.pid, b"echo $((6*7)); exit\n"))
    await call(terminal.wait(**({} if sdk.is_async else {"on_pty": seen.append})))
    assert b"42\r\n" in b"".join(seen)


@pytest.mark.parametrize("options", [{}, {"gzip": True}, {"use_octet_stream": True}])
async def test_files_arrive_intact(sdk, sandbox, options):
    data = random.Random(5).randbytes(3 << 20)
    await call(sandbox.files.write("a b/ご.bin", io.BytesIO(data), **options))
    assert await call(sandbox.files.read("a b/ご.bin", format="bytes", gzip="gzip" in options)) == data
    stream = await call(sandbox.files.read("a b/ご.bin", format="stream"))
    assert b"".join([chunk async for chunk in stream] if sdk.is_async else stream) == data


async def test_directories(sdk, sandbox):
    files, events = sandbox.files, []
    assert await call(files.make_dir("/tmp/d")) and not await call(files.make_dir("/tmp/d"))
    watch = await call(files.watch_dir("/tmp/d", **({"on_event": events.append} if sdk.is_async else {})))
    await call(files.write_files([{"path": "/tmp/d/a", "data": "1"}, {"path": "/tmp/d/b", "data": "22"}]))
    if sdk.is_async:
        await eventually(lambda: any(e.name == "b" for e in events))
    else:
        assert any(e.name == "b" for e in watch.get_new_events())
    await call(watch.stop())
    await call(files.rename("/tmp/d/b", "/tmp/d/c"))
    await call(files.remove("/tmp/d/a"))
    assert [(e.name, e.size) for e in await call(files.list("/tmp/d"))] == [("c", 2)]
    with pytest.raises(e2b.FileNotFoundException):
        await call(files.read("/tmp/d/a"))
