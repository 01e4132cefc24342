"""An application process for test_processes.py: `python -m ...application SCENARIO CLIENT_KIND URL`."""

import asyncio
import json
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import count
from typing import Any

import trio
from pyredis_cluster.recipes import Cache, FixedWindow, SlidingWindow, TokenBucket, WriteBehindCache

from .support import PATIENT_S, resolve, run_with_client

CALLERS = 50
LIMIT = 20


def report(*fields: object) -> None:
    sys.stdout.write(json.dumps(fields) + "\n")
    sys.stdout.flush()


async def miss(client: Any) -> None:
    """Once stdin closes, get one key from many threads or tasks. Each load takes an element of the list `loads`."""
    cache = Cache(client, "test", ttl=3600, lease=3600, timeout=PATIENT_S)
    get = partial(cache.get_or_load, "k", lambda: client.blpop("loads", 0))

    async def get_and_report() -> None:
        report(*await get())

    await resolve(client.ping())
    report("ready")
    sys.stdin.read()
    if sys.argv[2].endswith("trio"):
        async with trio.open_nursery() as nursery:
            for _ in range(CALLERS):
                nursery.start_soon(get_and_report)
    elif sys.argv[2].endswith("asyncio"):
        await asyncio.gather(*(get_and_report() for _ in range(CALLERS)))
    else:
        with ThreadPoolExecutor(CALLERS) as threads:
            for value in threads.map(lambda _: get(), range(CALLERS)):
                report(*value)


async def hit(client: Any) -> None:
    """Use up the limits of one key after another, all in one slot, and report each hit that is allowed."""
    kinds = FixedWindow, SlidingWindow, TokenBucket
    limiters = [kind(client, limit=LIMIT, period=10**6, timeout=0.5) for kind in kinds]
    for number in count():
        while True:
            decisions = [await resolve(limiter.hit(f"{{hot}}{number}")) for limiter in limiters]
            for kind, decision in zip(kinds, decisions, strict=True):
                if decision.allowed:
                    report(kind.__name__, number, decision.remaining)
            if not any(decision.allowed or decision.degraded for decision in decisions):
                break


async def write_forever(client: Any) -> None:
    """Take a queued key, and never finish writing it."""

    def writer(key: str, value: int, version: int) -> None:
        report(key, value)
        sys.stdin.read()

    WriteBehindCache(client, "test", ttl=3600, writer=writer, timeout=PATIENT_S).flush()


if __name__ == "__main__":
    scenario, kind, url = sys.argv[1:]
    timeout_s = 1 if scenario == "hit" else PATIENT_S
    run_with_client(kind, url, globals()[scenario], decode_responses=True, socket_timeout=timeout_s)
