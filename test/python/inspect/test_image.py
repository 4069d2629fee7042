"""Checks that a sample has the directory and the variables that it has in Docker."""

import pytest
from inspect_sandboxes.e2b._e2b import E2BSandboxEnvironment as Provider


@pytest.mark.asyncio(loop_scope="module")
@pytest.mark.parametrize("image", ["debian:13", "e2bdev/base"])
async def test_files_and_variables(image, tmp_path):
    dockerfile = tmp_path / "Dockerfile"
    dockerfile.write_text(f"FROM {image}\nWORKDIR /app\nENV DB_PASSWORD=example\n")
    await Provider.task_init("image", str(dockerfile))
    box = (await Provider.sample_init("image", str(dockerfile), {}))["default"]
    try:
        await box.write_file("input.txt", "sample")
        result = await box.exec(["sh", "-c", 'echo "$PWD $(cat input.txt) $DB_PASSWORD"'])
        assert result.stdout == "/app sample example\n", result
    finally:
        await box.sandbox.kill()
