"""A verifiable write load: each writer performs numbered steps, and a step's number determines its commands.

After a crash, a writer's data must equal the result of its first N steps, with whole transactions, for some N that is
at least the number of acknowledged steps.
"""

import time
from random import Random
from threading import Thread

from pyredis_cluster.client.protocol.errors import ResponseError, TransportError
from pyredis_cluster.client.transport.connection import Connection

from tests.support.processes import POLL_INTERVAL_S

WRITERS = 4
PIPELINES = (1, 1, 1, 8, 50)
"""Steps per pipeline."""

KINDS = 4
VALUES = 8
ITEMS_SHOWN = 20
TOTAL = "total"
PAUSE_MAX_S = 0.05
SWITCHES = 0.3
"""The share of AOF operations that turn it off and on. The others are rewrites."""

Words = tuple[str | int, ...]


class Writer:
    """A writer that reconnects after each crash. Steps 1 to `sent` were sent, and 1 to `acknowledged` were answered."""

    def __init__(self, number: int) -> None:
        self.number = number
        self.sent = self.acknowledged = 0
        self.refused: list[ResponseError] = []

    def _key(self, name: str) -> str:
        return f"{name}:{self.number}"

    def _step(self, step: int) -> list[Words]:
        count, items = ("INCR", self._key("count")), ("RPUSH", self._key("items"), step)
        match step % KINDS:
            case 0:
                return [count]
            case 1:
                return [("SET", self._key(f"value-{step // KINDS % VALUES}"), self._value(step))]
            case 2:
                return [items]
            case _:
                trim = ("LTRIM", self._key("items"), -ITEMS_SHOWN, -1)
                return [("MULTI",), count, items, trim, ("INCR", TOTAL), ("EXEC",)]

    @staticmethod
    def _value(step: int) -> str:
        return f"{step} " * (1 + step % 500)

    def write(self, port: int, random: Random) -> None:
        """Perform steps until the connection breaks."""
        try:
            with Connection("127.0.0.1", port) as link:
                while True:
                    self._write_some(link, random.choice(PIPELINES))
        except TransportError:
            return

    def _write_some(self, link: Connection, count: int) -> None:
        steps = [self._step(self.sent + each) for each in range(1, count + 1)]
        self.sent += count
        try:
            link.pipeline([command for step in steps for command in step])
        finally:
            replies = link.wire.replies
            self.refused += [reply for reply in replies if isinstance(reply, ResponseError)]
            ends = 0
            for step in steps:
                ends += len(step)
                self.acknowledged += ends <= len(replies)

    def _kept_after(self, steps: int) -> list[object]:
        """Return the data that is expected after `steps` steps."""
        values: list[bytes | None] = [None] * VALUES
        for step in range(max(1, steps - KINDS * VALUES + 1), steps + 1):
            if step % KINDS == 1:
                values[step // KINDS % VALUES] = self._value(step).encode()
        count = steps // KINDS + (steps + 1) // KINDS
        items = [b"%d" % step for step in range(max(1, steps - KINDS * ITEMS_SHOWN), steps + 1) if step % KINDS > 1]
        return [b"%d" % count if count else None, items[-ITEMS_SHOWN:], values]

    def kept(self, link: Connection) -> int:
        """Return the number of steps that the node's data reflects, or fail if it matches none."""
        found = link.pipeline([
            ("GET", self._key("count")),
            ("LRANGE", self._key("items"), -ITEMS_SHOWN, -1),
            ("MGET", *(self._key(f"value-{each}") for each in range(VALUES))),
        ])  # fmt: skip
        for steps in range(self.sent, -1, -1):
            if self._kept_after(steps) == found:
                return steps
        raise AssertionError(f"writer {self.number}, {self.acknowledged} of {self.sent} acknowledged, left {found}")

    @staticmethod
    def transactions(steps: int) -> int:
        """Return how many of the first `steps` steps are transactions. Each one adds to TOTAL."""
        return (steps + 1) // KINDS


class Load:
    """A set of writers. Call `start`, kill and restart the node, call `lost`, and repeat."""

    def __init__(self, random: Random, *, rewrites: bool) -> None:
        self._random = random
        self._rewrites = rewrites
        self._writers = [Writer(number) for number in range(WRITERS)]
        self._promised: list[int] | None = None
        """The steps acknowledged before the AOF was turned off. Set until it has been fully rewritten."""

    @property
    def acknowledged(self) -> int:
        """The number of steps that must survive."""
        return sum(self._promises())

    def _promises(self) -> list[int]:
        return self._promised or [writer.acknowledged for writer in self._writers]

    def start(self, port: int) -> list[Thread]:
        """Start and return threads that end when the node dies."""
        seeds = [Random(self._random.random()) for _ in range(WRITERS + 1)]
        threads = [Thread(target=writer.write, args=(port, seeds[writer.number])) for writer in self._writers]
        if self._rewrites:
            threads.append(Thread(target=self._rewrite, args=(port, seeds[-1])))
        for thread in threads:
            thread.start()
        return threads

    def _rewrite(self, port: int, random: Random) -> None:
        try:
            with Connection("127.0.0.1", port) as link:
                while True:
                    time.sleep(random.uniform(0, PAUSE_MAX_S))
                    if random.random() < SWITCHES:
                        self._switch(link, random)
                    else:
                        link.pipeline([("BGREWRITEAOF",)])  # fails harmlessly if one is already running
        except TransportError:
            return

    def _switch(self, link: Connection, random: Random) -> None:
        """Turn the AOF off and on again."""
        self._promised = self._promises()
        link.call("CONFIG", "SET", "appendonly", "no")
        time.sleep(random.uniform(0, PAUSE_MAX_S))
        link.call("CONFIG", "SET", "appendonly", "yes")
        while b"aof_rewrite_in_progress:0\r\naof_rewrite_scheduled:0" not in link.call("INFO", "persistence"):
            time.sleep(POLL_INTERVAL_S)
        self._promised = None

    def lost(self, port: int) -> int:
        """Return the number of missing acknowledged steps, and resume from the surviving data."""
        lost = 0
        with Connection("127.0.0.1", port) as link:
            for writer, promised in zip(self._writers, self._promises(), strict=True):
                kept = writer.kept(link)
                lost += max(0, promised - kept)
                writer.sent = writer.acknowledged = kept
            total = int(link.call("GET", TOTAL) or 0)
        assert total == sum(writer.transactions(writer.sent) for writer in self._writers), "a transaction was torn"
        assert not [error for writer in self._writers for error in writer.refused]
        self._promised = None
        return lost
