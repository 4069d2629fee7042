"""Runs real CUDA in a sandbox, and compares its speed with the host's. CI has no GPU, so run it after a change to GPUs or gVisor.

It needs a daemon on this host with a free GPU, the variables of `cloister env`, and the same PyTorch here and in the template:

    python test/gpu/cuda_test.py TEMPLATE [ENGINE]
"""

import json
import statistics
import subprocess
import sys
import time
from pathlib import Path

from e2b import Sandbox, SandboxException

WORKLOAD = Path(__file__).with_name("workload.py")
# The sandbox runs the same path.
PYTHON = sys.executable
HOLD = "import time, torch; x = torch.ones(1, device='cuda'); print('open', flush=True); time.sleep(10); print((x + 1).item())"


def create(template, engine):
    metadata = {"cloister.dev/size": "cpu=8,memory=16GiB,gpu=1", "cloister.dev/engine": engine}
    return Sandbox.create(template, timeout=900, metadata=metadata)


def run_workload(sandbox, user):
    return json.loads(sandbox.commands.run(f"{PYTHON} /tmp/workload.py", user=user, timeout=300).stdout)


def check_pause(sandbox):
    """A pause is rejected while CUDA runs, and works afterwards."""
    holder = sandbox.commands.run(f'{PYTHON} -c "{HOLD}" | tee /tmp/held', background=True, timeout=120)
    sandbox.commands.run("until [ -s /tmp/held ]; do sleep 0.1; done")
    try:
        sandbox.pause()
    except SandboxException as error:
        assert "using a GPU" in str(error), error
    else:
        raise AssertionError("the pause was not rejected")
    assert holder.wait().stdout.split() == ["open", "2.0"]
    idler = sandbox.commands.run("sleep 999", background=True, timeout=0)
    sandbox.pause()
    sandbox.connect()
    sandbox.commands.run(f"kill -0 {idler.pid}")
    run_workload(sandbox, "root")


def main(template, engine="gvisor"):
    creates = []
    for _ in range(10):
        started = time.perf_counter()
        with create(template, engine):
            creates.append(time.perf_counter() - started)
    print(f"create: median {statistics.median(creates):.2f} s, slowest {max(creates):.2f} s")

    with create(template, engine) as sandbox:
        print(sandbox.commands.run("nvidia-smi --query-gpu=name,driver_version --format=csv,noheader").stdout, end="")
        sandbox.files.write("/tmp/workload.py", WORKLOAD.read_text())
        host, inside = [], []
        for _ in range(3):
            host.append(json.loads(subprocess.run([PYTHON, WORKLOAD], check=True, capture_output=True).stdout))
            inside.append(run_workload(sandbox, "user"))
        for name in host[0]:
            there, here = (statistics.median(run[name] for run in runs) for runs in (host, inside))
            print(f"{name}: host {there:.5g}, sandbox {here:.5g}, ratio {here / there:.2f}; first run {inside[0][name]:.5g}")
        if engine == "gvisor":
            check_pause(sandbox)
    print("passed")


if __name__ == "__main__":
    main(*sys.argv[1:])
