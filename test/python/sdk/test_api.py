"""Sandboxes, templates, secrets and volumes."""

import os
from datetime import UTC, datetime, timedelta

import e2b
import pytest
from conftest import call, eventually


async def output(sandbox, command):
    return (await call(sandbox.commands.run(command))).stdout.strip()


async def size(sandbox):
    info = await call(sandbox.get_info())
    assert await output(sandbox, "nproc") == str(info.cpu_count)
    return info.cpu_count, info.memory_mb


async def test_lifecycle(sdk, create, name):
    sandbox = await create(metadata={"name": name}, idempotency_key=name)
    assert (await create(metadata={"name": name}, idempotency_key=name)).sandbox_id == sandbox.sandbox_id
    command = await call(sandbox.commands.run("sleep 300", background=True))
    await call(command.disconnect())
    await call(sandbox.set_timeout(600))
    assert await eventually(sandbox.get_metrics)
    assert await call(sandbox.pause(strict=True))
    listed = await call(sdk.Sandbox.list(query=e2b.SandboxQuery(metadata={"name": name})).next_items())
    assert [(s.sandbox_id, s.state) for s in listed] == [(sandbox.sandbox_id, e2b.SandboxState.PAUSED)]
    await call(sandbox.connect())
    assert [p.pid for p in await call(sandbox.commands.list())] == [command.pid]
    assert await call(sandbox.kill()) and not await call(sandbox.is_running())
    with pytest.raises(e2b.SandboxNotFoundException):
        await call(sandbox.get_info())


async def test_snapshot(sdk, create, sandbox):
    await call(sandbox.files.write("/tmp/a", "saved"))
    snapshot = await call(sandbox.create_snapshot())
    assert [s.snapshot_id for s in await call(sandbox.list_snapshots().next_items())] == [snapshot.snapshot_id]
    assert await output(await create(snapshot.snapshot_id), "cat /tmp/a") == "saved"
    assert await call(sdk.Sandbox.delete_snapshot(snapshot.snapshot_id))


async def test_paused_retention(create):
    async def period(sandbox):
        return (await call(sandbox.get_info())).lifecycle["paused_retention"]

    async def expires_after(change):
        before = datetime.now(UTC) - timedelta(seconds=1)
        await call(change())
        at = (await call(sandbox.get_info())).paused_expires_at
        return at and (at - datetime.now(UTC) - timedelta(seconds=1), at - before)

    sandbox = await create(lifecycle={"on_timeout": "pause", "paused_retention": 3600})
    [fork] = await call(sandbox.fork())
    assert (await period(sandbox), await period(fork)) == (3600, 3600)
    await call(fork.kill())
    assert (await call(sandbox.get_info())).paused_expires_at is None
    least, most = await expires_after(sandbox.pause)
    assert least < timedelta(hours=1) < most
    least, most = await expires_after(lambda: sandbox.set_paused_retention(3_153_600_000))
    assert least < timedelta(days=36500) < most
    with pytest.raises(e2b.SandboxException, match="pausedRetentionSeconds 3599"):
        await call(sandbox.set_paused_retention(3599))
    assert await expires_after(lambda: sandbox.set_paused_retention(None)) is None
    assert await period(sandbox) is None


async def test_sizes(create):
    sandbox = await create(cpu_count=1, memory_mb=256)
    await call(sandbox.files.write("kept", "yes"))
    await call(sandbox.connect(on_resume={"action": "reboot", "memory_mb": 384}))
    assert await size(sandbox) == (1, 256)  # it was running
    await call(sandbox.pause())
    with pytest.raises(e2b.SandboxException, match="memoryMB cannot change"):
        await call(sandbox.connect(on_resume={"action": "restore", "memory_mb": 384}))
    with pytest.raises(e2b.SandboxException, match=r"400.*not large enough"):
        await call(sandbox.connect(on_resume={"action": "reboot", "memory_mb": 10**9}))
    await call(sandbox.connect(on_resume={"action": "reboot", "cpu_count": 2, "memory_mb": 384}))
    assert await size(sandbox) == (2, 384)
    assert await output(sandbox, "cat kept") == "yes"


async def test_unsupported_options_are_rejected_by_name(sdk, create, name):
    with pytest.raises(e2b.SandboxException, match=r"501.*exposeLocalhostPorts"):
        await create(network={"expose_localhost_ports": False})
    with pytest.raises(e2b.SecretException, match=r"501.*randomizedPlaceholder"):
        await call(sdk.Secret.create(name, "value", randomized_placeholder=True))
    assert not await call(sdk.Secret.exists(name))


async def test_template(sdk, create, name, tmp_path):
    """The upload of a build's files has its own HTTP client."""
    (tmp_path / "data").write_text(name)
    image = os.environ["E2E_REGISTRY"] + "/task:root"
    recipe = sdk.Template(file_context_path=tmp_path).from_image(image).copy("data", "/data").run_cmd("cat /data >/tmp/copy")
    build = await call(sdk.Template.build(recipe, name, cpu_count=1, max_cpu_count=2, memory_mb=256, max_memory_mb=512))
    sandbox = await create(name, memory_mb=512)
    assert await output(sandbox, "cat /tmp/copy") == name
    await call(sandbox.pause())
    with pytest.raises(e2b.SandboxException, match="maxMemoryMB"):
        await call(sandbox.connect(on_resume={"action": "reboot", "memory_mb": 640}))
    with pytest.raises(e2b.SandboxException, match="maxMemoryMB"):
        await create(name, memory_mb=640)
    await call(sdk.Template.assign_tags(name + ":default", "v1"))
    current = (await call(sdk.Template.get_info(name))).default_build
    assert (current.build_id, current.cpu_count, current.max_cpu_count, current.max_memory_mb) == (build.build_id, 1, 2, 512)
    with pytest.raises(e2b.BuildException):
        await call(sdk.Template.build(sdk.Template().from_template(name).run_cmd("exit 1"), name))
    info = await call(sdk.Template.get_info(name))
    assert (info.build_status, info.default_build.build_id) == (e2b.TemplateBuildStatus.ERROR, build.build_id)
    for query, want in [
        ({}, [[], ["default", "v1"]]),
        ({"tags": ["v1", "v2"]}, [["default", "v1"]]),
        ({"statuses": [e2b.TemplateBuildStatus.ERROR]}, [[]]),
    ]:
        assert [b.tags for b in await call(sdk.Template.list_builds(name, **query).next_items())] == want
    assert build.template_id in [t.template_id for t in await call(sdk.Template.list().next_items())]
    assert await call(sdk.Template.delete(name))
    with pytest.raises(e2b.TemplateNotFoundException):
        await call(sdk.Template.get_info(name))


async def test_secret(sdk, name):
    secret = await call(sdk.Secret.create(name, "one"))
    assert sdk.Secret.fill(secret) == sdk.Secret.fill(await call(sdk.Secret.update(name, "two"))) == sdk.Secret.fill(name)
    assert (await call(sdk.Secret.get_info(name, include_placeholder=False))).placeholder is None
    assert await call(sdk.Secret.destroy(name))


async def test_volume(sdk, create, name):
    volume = await call(sdk.Volume.create(name))
    await call(volume.write_file("/a", "in"))
    sandbox = await create(volume_mounts={"/data": volume})
    await call(sandbox.commands.run("cat /data/a /data/a >/data/b", user="root"))
    await call(sandbox.kill())
    assert await call(volume.read_file("/b")) == "inin"
    assert sorted(e.name for e in await call(volume.list("/"))) == ["a", "b"]
    assert await call(sdk.Volume.destroy(volume.volume_id))
