"""Write new keys until SIGTERM, and then fail if an acknowledged key is missing: writer.py SECRETS HOST:PORT...

The acknowledged keys are listed in the file `acknowledged`.
"""

import signal
import sys
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

from redis.cluster import ClusterNode, RedisCluster
from redis.exceptions import RedisClusterException, RedisError

TAGS = ("{a}", "{b}", "{c}")
"""One hash tag in each third of the slots."""


def connect() -> RedisCluster:
    secrets, *addresses = sys.argv[1:]
    return RedisCluster(
        startup_nodes=[ClusterNode(*address.split(":")) for address in addresses],
        username="app",
        password=Path(secrets, "app.password").read_text().strip(),
        ssl=True,
        ssl_ca_certs=f"{secrets}/ca.crt",
        socket_timeout=3,
    )


def write(tag: str, stopping: threading.Event) -> list[str]:
    """Return the acknowledged keys."""
    keys = []
    with Path("acknowledged").open("a", buffering=1) as log:
        while not stopping.wait(0.2):
            with suppress(RedisError, RedisClusterException), connect() as client:
                while not stopping.wait(0.02):
                    client.set(key := f"{tag}{uuid.uuid4()}", "x" * 100)
                    keys.append(key)
                    log.write(f"{key}\n")
    return keys


def main() -> None:
    stopping = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stopping.set())
    with ThreadPoolExecutor(len(TAGS)) as pool:
        keys = [key for written in pool.map(lambda tag: write(tag, stopping), TAGS) for key in written]
    with connect() as client:
        lost = len(keys) - client.exists(*keys)
    print(f"Lost {lost} of {len(keys)} acknowledged writes")
    sys.exit(lost > 0)


if __name__ == "__main__":
    main()
