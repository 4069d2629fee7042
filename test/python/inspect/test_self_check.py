"""Runs Inspect's conformance checks for sandbox providers."""

import pytest
import pytest_asyncio
from inspect_ai.util._sandbox.self_check import *  # noqa: F403
from inspect_sandboxes.e2b._e2b import E2BSandboxEnvironment as Provider

pytestmark = pytest.mark.asyncio(loop_scope="module")

FAILURES = {
    # The provider's own tests expect these to fail on E2B's cloud.
    "test_exec_as_nonexistent_user": "the provider passes on the SDK's exception",
    "test_exec_large_command": "the provider joins all arguments into one, which exceeds Linux's limit",
    "test_exec_permission_error": "the provider returns the shell's exit code 126",
    "test_exec_timeout_not_raised_on_fast_signal_death": "E2B's protocol reports -1 for a signal",
    "test_read_file_not_allowed": "the provider reads as root",
    "test_write_binary_file_without_permissions": "the provider writes as root",
    "test_write_text_file_without_permissions": "the provider writes as root",
    # These raise TypeError before they send a request.
    "test_read_file_as_user": "the provider's read_file has no parameter user",
    "test_write_file_as_user": "the provider's write_file has no parameter user",
}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def shared_sandbox():
    await Provider.task_init("self_check", None)
    sandboxes = await Provider.sample_init("self_check", None, {})
    yield sandboxes["default"]
    await sandboxes["default"].sandbox.kill()


@pytest.fixture
def sandbox_env(request, shared_sandbox):
    if reason := FAILURES.get(request.node.originalname):
        request.applymarker(pytest.mark.xfail(reason=reason, strict=True))
    return shared_sandbox
