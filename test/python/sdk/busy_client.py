"""Calls the API from many tasks and threads until its input ends, and prints the number of calls by outcome.

See test/e2e/drain_test.go.
"""

import asyncio
import collections
import json
import sys
from concurrent.futures import ThreadPoolExecutor

from e2b import AsyncSandbox, Sandbox

WORKERS = 32


async def main():
    loop, outcomes = asyncio.get_running_loop(), collections.Counter()
    loop.set_default_executor(ThreadPoolExecutor(WORKERS))
    ended = loop.run_in_executor(None, sys.stdin.read)

    async def work(number):
        while not ended.done():
            await asyncio.sleep(number % 2 * number / 1000)  # the others call again as soon as they have a response
            try:
                if number % 4 < 2:
                    await AsyncSandbox.set_timeout("sandbox", 60)
                else:
                    await asyncio.to_thread(Sandbox.set_timeout, "sandbox", 60)
                outcomes["passed"] += 1
            except Exception as error:
                outcomes[repr(error)] += 1

    await asyncio.gather(*map(work, range(WORKERS)))
    print(json.dumps(outcomes))


asyncio.run(main())
