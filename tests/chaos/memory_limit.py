"""Write values of all types, up to 10 MB, to a node with `maxmemory`: `python -m tests.chaos.memory_limit`.

It prints the peak RSS and the worst PING latency. Time spent waiting for a CPU is reported separately.
"""

import argparse
import math
import random
import time
from collections import Counter
from collections.abc import Callable
from multiprocessing import Process
from pathlib import Path

import psutil
import redis
from pyredis_cluster.testing import LocalNode

MAXMEMORY = "200mb"
RESIDENT_MAX_MB = 300
PING_MAX_MS = 50
PING_EVERY_S = 0.01
SIZE_MAX_BYTES = 10_000_000
KEYS = 100_000
WRITERS = 2
REPORT_EVERY_S = 60.0

Write = Callable[[redis.Redis, str, int], object]
"""A function of (client, key, size_bytes)."""


def peak_rss_bytes(pid: int) -> int:
    """Return a process's peak RSS, which psutil does not offer."""
    with open(f"/proc/{pid}/status") as status:
        return next(int(line.split()[1]) * 1024 for line in status if line.startswith("VmHWM:"))


def _parts(size_bytes: int) -> list[bytes]:
    """Split a size into up to 10,000 distinct elements."""
    count = random.randint(1, min(10_000, 1 + size_bytes // 20))
    return [b"%08d" % number + bytes(size_bytes // count) for number in range(count)]


WRITES: dict[str, Write] = {
    "string": lambda client, key, size: client.set(key, random.randbytes(size), ex=random.choice((None, 5, 60))),
    "append": lambda client, key, size: client.append(key, bytes(size // 10 + 1)),
    "setrange": lambda client, key, size: client.setrange(key, random.randrange(size), b"x"),
    "bit": lambda client, key, size: client.setbit(key, 8 * random.randrange(size), 1),
    "list": lambda client, key, size: client.rpush(key, *_parts(size)),
    "hash": lambda client, key, size: client.hset(key, mapping=dict.fromkeys(_parts(size), b"")),
    "set": lambda client, key, size: client.sadd(key, *_parts(size)),
    "sorted set": lambda client, key, size: client.zadd(key, dict.fromkeys(_parts(size), 1.5)),
    "stream": lambda client, key, size: client.xadd(key, {"payload": bytes(size)}, maxlen=1000),
    "hyperloglog": lambda client, key, size: client.pfadd(key, size),
    "copy": lambda client, key, size: client.copy(key, f"{key}:copy", replace=True),
    "delete": lambda client, key, size: client.unlink(key),
}
OF_THE_LAST_KEY = ("copy", "delete")


def write(port: int, seconds: float, share: float, seed: int) -> None:
    """Perform random writes for a given share of the time."""
    random.seed(seed)
    client = redis.Redis(port=port, socket_timeout=60)
    refused: Counter[str] = Counter()
    key = ""
    ends = time.monotonic() + seconds
    while (now := time.monotonic()) < ends:
        kind = random.choice([*WRITES])
        size = int(SIZE_MAX_BYTES ** random.random())
        if kind not in OF_THE_LAST_KEY:
            key = f"{kind}:{random.randrange(KEYS)}"
        try:
            WRITES[kind](client, key, size)
        except redis.ResponseError as error:
            refused[str(error)] += 1
        time.sleep((time.monotonic() - now) * (1 / share - 1))
    for text, count in refused.items():
        print(f"refused {count} times: {text}", flush=True)


def _waited_ms(process: str) -> float:
    """Return how long a process has waited for a CPU."""
    return int(Path(f"/proc/{process}/schedstat").read_text().split()[1]) / 1e6


def ping(node: LocalNode, seconds: float) -> bool:
    """Send PINGs, print statistics every minute, and return whether memory and latency stayed within their limits."""
    client = redis.Redis(port=node.port, socket_timeout=60)
    client.ping()
    ends = time.monotonic() + seconds
    longest_ms = longest_own_ms = 0.0
    late = pings = 0
    report_at = 0.0
    while report_at <= ends:
        now = time.monotonic()
        waited_ms = _waited_ms(str(node.pid)) + _waited_ms("self")
        began = time.perf_counter()
        client.ping()
        took_ms = (time.perf_counter() - began) * 1000
        own_ms = took_ms - (_waited_ms(str(node.pid)) + _waited_ms("self") - waited_ms)
        pings += 1
        late += own_ms > PING_MAX_MS
        longest_ms, longest_own_ms = max(longest_ms, took_ms), max(longest_own_ms, own_ms)
        if now >= report_at:
            info = client.info()
            report_at = min(now + REPORT_EVERY_S, ends) if now < ends else math.inf
            print(
                f"{max(0, ends - now):5.0f} s left: peak {peak_rss_bytes(node.pid) / 1e6:.0f} MB, "
                f"now {psutil.Process(node.pid).memory_info().rss / 1e6:.0f} MB, "
                f"used {info['used_memory'] / 1e6:.0f} MB, "
                f"{info['evicted_keys']} keys evicted, {info['total_net_input_bytes'] / 1e9:.1f} GB written; "
                f"{pings} PINGs, the longest {longest_ms:.0f} ms, {longest_own_ms:.0f} ms without the wait for a "
                f"processor, {late} over {PING_MAX_MS} ms",
                flush=True,
            )
        time.sleep(PING_EVERY_S)
    return peak_rss_bytes(node.pid) <= RESIDENT_MAX_MB * 1e6 and not late


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--seconds", type=float, default=60.0)
    parser.add_argument("--share", type=float, default=0.5, help="of the time that each writer writes")
    parser.add_argument("--policy", default="allkeys-lru")
    options = parser.parse_args()
    with LocalNode(settings={"maxmemory": MAXMEMORY, "maxmemory-policy": options.policy}) as node:
        node.call("DEBUG", "RECORD", 0)  # the recorded commands would count towards maxmemory
        arguments = (node.port, options.seconds, options.share)
        writers = [Process(target=write, args=(*arguments, seed), daemon=True) for seed in range(WRITERS)]
        for writer in writers:
            writer.start()
        well = ping(node, options.seconds)
        for writer in writers:
            writer.join()
    raise SystemExit(0 if well else 1)


if __name__ == "__main__":
    main()
