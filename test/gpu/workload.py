"""Checks the results of PyTorch on a GPU, and prints its speed as JSON. It runs on the host and in a sandbox."""

import importlib
import json
import time
from collections.abc import Callable

started = time.perf_counter()
torch = importlib.import_module("torch")
figures = {"import torch, s": time.perf_counter() - started}


def rate(work: Callable[[], object], times: int) -> float:
    """Returns the calls per second, after a tenth as many to warm up."""
    for count in (times // 10, times):
        torch.cuda.synchronize()
        begin = time.perf_counter()
        for _ in range(count):
            work()
    torch.cuda.synchronize()
    return times / (time.perf_counter() - begin)


size = 8192
matrix = torch.randn(size, size, device="cuda", dtype=torch.bfloat16)
figures["matrix product, TFLOP/s"] = rate(lambda: matrix @ matrix, 30) * 2 * size**3 / 1e12

counter = torch.zeros(1, device="cuda", dtype=torch.int64)
figures["kernel launches per s"] = rate(lambda: counter.add_(1), 100_000)

pinned = torch.full((1 << 30,), 3, dtype=torch.uint8, pin_memory=True)
copy = torch.empty_like(pinned, device="cuda")
figures["pinned copy, GB/s"] = rate(lambda: copy.copy_(pinned, non_blocking=True), 10) * (1 << 30) / 1e9

identity = torch.eye(size, device="cuda", dtype=torch.bfloat16)
if counter.item() != 110_000 or copy[-1].item() != 3 or not torch.equal(matrix @ identity, matrix):
    raise SystemExit("wrong result")
print(json.dumps(figures))
