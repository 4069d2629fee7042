"""Fixtures for the tests of E2B's Python SDK. test/e2e/python_test.go starts the daemon, and sets the environment."""

import asyncio
import inspect
import os
import time
import uuid
from types import SimpleNamespace

import e2b
import pytest

if not (os.environ.get("E2B_DOMAIN") or os.environ.get("E2B_API_URL")):
    pytest.exit("Without E2B_DOMAIN or E2B_API_URL, the SDK would call E2B's cloud.")


async def call(result):
    """Returns the result of a call of either flavor of the SDK."""
    return await result if inspect.isawaitable(result) else result


async def eventually(check):
    """Waits until check() returns a true value, and returns that."""
    deadline = time.monotonic() + 60
    while not (got := await call(check())):
        assert time.monotonic() < deadline, "timed out"
        await asyncio.sleep(0.05)
    return got


@pytest.fixture(params=["sync", "async"])
def sdk(request):
    """The classes of one flavor of the SDK."""
    prefix = "Async" if request.param == "async" else ""
    classes = {name: getattr(e2b, prefix + name) for name in ("Sandbox", "Secret", "Template", "Volume")}
    return SimpleNamespace(is_async=bool(prefix), **classes)


@pytest.fixture
async def create(sdk):
    """Creates sandboxes that are killed after the test."""
    created = []

    async def create(*args, **options):
        created.append(await call(sdk.Sandbox.create(*args, **options)))
        return created[-1]

    yield create
    for sandbox in created:
        await call(sandbox.kill())


@pytest.fixture
async def sandbox(create):
    return await create()


@pytest.fixture
def name():
    return "py-" + uuid.uuid4().hex[:12]
