"""One workload and its oracle for each part of the client's guide. The cluster loses no acknowledged write."""

from collections import Counter, defaultdict
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import count, pairwise
from math import inf
from typing import Any, ClassVar

import redis
from pyredis_cluster.errors import OperatorError
from pyredis_cluster.gossip.model.slots import key_slot
from redis.cache import CacheConfig

from ..timeline import Violation
from ..world import Node, World
from .application import Application
from .changes import TAGS

SOCKET_TIMEOUT_S = 1.0
DELIVERY_S = 0.05
"""More than the simulated network needs for a message."""
CALL_ERRORS = redis.RedisError, redis.exceptions.RedisClusterException


@dataclass
class Phase:
    """When the last change and the last fault were over, including the clients' recovery. Infinite while one lasts."""

    changed_s: float = -inf
    faulty_s: float = -inf


class Contract:
    """A part of the client's behavior. Each of its `steps` is repeated by a thread of its own.

    Attributes:
        promises: The sentences of the guide that it checks.
    """

    promises: ClassVar[tuple[str, ...]]
    steps: list[Callable[[], None]]

    def __init__(self, world: World, application: Application, phase: Phase) -> None:
        self.name = type(self).__name__.lower()
        self._world = world
        self._application = application
        self._call = application.call
        self._phase = phase
        self._rng = world.create_rng(self.name)
        self._worked_s: dict[object, float] = {}
        self._prepare()

    def _prepare(self) -> None:
        """Create the clients, the keys and `steps`."""
        raise NotImplementedError

    def _list_parts(self) -> list[Any]:
        """Return the keys of `_worked_s` that must work again after each change."""
        return TAGS

    def find_unrecovered(self, since_s: float) -> str | None:
        parts = [part for part in self._list_parts() if self._worked_s.get(part, -inf) < since_s]
        return f"no success for {parts}" if parts else None

    def check_history(self) -> None:
        """Check what could not be checked before all steps had ended."""

    @property
    def _now_s(self) -> float:
        return self._world.scheduler.now_s

    def _connect(self, **options: Any) -> Any:
        protocol = self._rng.choice([2, 3])
        return self._application.create_client(socket_timeout=SOCKET_TIMEOUT_S, protocol=protocol, **options)

    def _for_each_tag(self, step: Callable[[bytes], None]) -> list[Callable[[], None]]:
        return [partial(step, tag) for tag in TAGS]

    def _require(self, condition: object, problem: str) -> None:
        if not condition:
            raise Violation(self.name, problem)


class Writes(Contract):
    promises = ("A write runs at most once", "Each command gets one result or one error.")

    def _prepare(self) -> None:
        self._client, self._numbers = self._connect(), count()
        self._lengths: dict[tuple[bytes, bytes], int] = {}
        self._unknown: set[bytes] = set()
        self.steps = self._for_each_tag(self._append)

    def _append(self, tag: bytes) -> None:
        start_s, element = self._now_s, b"%d" % next(self._numbers)
        try:
            self._lengths[tag, element] = self._call(self._client.rpush, tag + b"list", element)
        except CALL_ERRORS as error:
            if getattr(error, "maybe_applied", False):
                self._unknown.add(element)
            raise
        self._worked_s[tag] = start_s

    def check_history(self) -> None:
        lists = {tag: self._call(self._client.lrange, tag + b"list", 0, -1) for tag in TAGS}
        for tag, elements in lists.items():
            for element, times in Counter(elements).items():
                self._require(times == 1, f"write {element} ran {times} times")
                self._require(
                    (tag, element) in self._lengths or element in self._unknown, f"failed write {element} ran"
                )
        for (tag, element), length in self._lengths.items():
            self._require(lists[tag][length - 1 : length] == [element], f"write {element!r} got a wrong reply")


class Scans(Contract):
    promises = ("`scan_iter` returns every key that exists throughout the scan at least once",)

    def _prepare(self) -> None:
        self._client = self._connect()
        self._keys = [b"%bscan%d" % (tag, number) for tag in TAGS for number in range(4)]
        self._call(self._client.mset, dict.fromkeys(self._keys, 1))
        self.steps = [self._scan] * 6

    def _list_parts(self) -> list[Any]:
        return ["a scan"]

    def _scan(self) -> None:
        start_s, found, pause_s = self._now_s, set(), self._rng.random() / 10
        for key in self._application.iterate(self._client.scan_iter("*scan*", count=5)):
            found.add(key)
            self._world.scheduler.sleep(pause_s)
        self._require(found == {*self._keys}, f"a scan is wrong about {found ^ {*self._keys}}")
        self._worked_s["a scan"] = start_s


class Caching(Contract):
    promises = (
        "repeating a single-key read costs no round trip",
        "A cached reply can be stale until the node's invalidation arrives.",
        "only if that node answered a cacheable read in the last 2 seconds",
    )

    def _prepare(self) -> None:
        self._reader, self._writer = self._connect(cache_config=CacheConfig()), self._connect()
        self._acknowledged: dict[bytes, list[tuple[float, int]]] = defaultdict(list)
        self.steps = [*self._for_each_tag(self._read), *self._for_each_tag(self._write)]

    def _write(self, tag: bytes) -> None:
        value = self._call(self._writer.incr, tag + b"cached")
        self._acknowledged[tag].append((self._now_s, value))
        self._world.scheduler.sleep(self._rng.random())

    def _read(self, tag: bytes) -> None:
        is_own_write = self._phase.faulty_s < self._now_s and self._rng.random() < 0.1
        least = self._call(self._reader.incr, tag + b"cached") if is_own_write else 0
        start_s = self._now_s
        known_s = start_s - (DELIVERY_S if self._phase.faulty_s < start_s else 2.0)
        least = max([least, *(value for at_s, value in self._acknowledged[tag] if at_s < known_s)])
        value = int(self._call(self._reader.get, tag + b"cached") or 0)
        self._require(value >= least, f"{tag!r} was read as {value} after it had become {least}")
        if self._now_s == start_s:
            self._worked_s[tag] = start_s


class ReplicaReads(Contract):
    promises = ('`"replica"` sends reads to replicas', "A client in use finds a new replica within 10 seconds.")

    def _prepare(self) -> None:
        self._client = self._connect(read_from="replica")
        self._call(self._client.mset, {tag + b"replicated": tag + b"!" for tag in TAGS})
        self._reads: dict[bytes, list[Node]] = {}
        self._world.network.on_send.append(self._on_send)
        self.steps = self._for_each_tag(self._read)

    def _list_parts(self) -> list[Any]:
        return [*TAGS, *self._world.list_replicas()]

    def _on_send(self, machine: object, data: bytes) -> None:
        for tag, nodes in self._reads.items():
            if b"$4\r\n%b!\r\n" % tag in bytes(data):
                nodes += [node for node in self._world.nodes if node.machine is machine]

    def _read(self, tag: bytes) -> None:
        start_s, self._reads[tag] = self._now_s, []
        value = self._call(self._client.get, tag + b"replicated")
        self._require(value == tag + b"!", f"{tag!r} was read as {value}")
        node = self._reads.pop(tag)[-1]
        if node in self._world.list_replicas():
            self._worked_s[tag] = self._worked_s[node] = start_s
        else:
            self._require(start_s < self._phase.changed_s, f"the primary {node} served a read")


class Subscriptions(Contract):
    promises = (
        "When `subscribe` returns, the subscription is active.",
        "If its node fails, or a shard channel's slot moves, the subscriber resubscribes elsewhere.",
        "`messages.gaps` counts how often that may have happened",
        "Each `subscribe` raises only the errors of its own channels.",
    )

    def _prepare(self) -> None:
        self._subscriber = subscriber = self._connect(username="listener", password="secret").pubsub()
        self._call(subscriber.subscribe, "news")
        self._call(subscriber.psubscribe, "sport*")
        self._call(subscriber.ssubscribe, *TAGS)
        self._sent_s: list[float] = []
        """When each message was published. A message is its index."""
        self._delivered: dict[tuple[bytes, Node], list[int]] = defaultdict(list)
        """The messages that a node has passed to a subscriber of its own."""
        self._received: dict[bytes, list[list[int]]] = defaultdict(list)
        """Each channel's messages. Each confirmation begins a new list."""
        self._numbers = count()
        publishers = [partial(self._publish, channel) for channel in self._list_parts()]
        self.steps = [self._receive, self._subscribe_briefly, self._subscribe_briefly, self._get_rejected, *publishers]

    def _list_parts(self) -> list[Any]:
        return [b"news", b"sport", *TAGS]

    def _list_owners(self, channel: bytes) -> list[Node]:
        return [node for node in self._world.list_primaries() if node.core.myself.owned >> key_slot(channel) & 1]

    def _publish(self, channel: bytes) -> None:
        command, nodes = ("SPUBLISH", self._list_owners(channel)) if channel in TAGS else ("PUBLISH", self._world.nodes)
        if nodes:
            node, number = self._rng.choice(nodes), len(self._sent_s)
            self._sent_s.append(self._now_s)
            with suppress(OperatorError):
                if node.call(command, channel, number):
                    self._delivered[channel, node].append(number)
        self._world.scheduler.sleep(self._rng.random() / 2)

    def _receive(self) -> None:
        try:
            while message := self._call(self._subscriber.get_message, timeout=0.3):
                channel = message["channel"].rstrip(b"*")
                if message["type"].endswith("subscribe"):
                    self._received[channel].append([])
                else:
                    self._received[channel][-1].append(number := int(message["data"]))
                    self._worked_s[channel] = self._sent_s[number]
        except redis.exceptions.NoPermissionError:
            self._require(False, "the reader got the error of another call")

    def _subscribe_briefly(self) -> None:
        start_s, channel = self._now_s, b"%b%d" % (self._rng.choice(TAGS), next(self._numbers))
        try:
            self._call(self._subscriber.ssubscribe, channel)
        except redis.exceptions.NoPermissionError:
            self._require(False, "`ssubscribe` got the error of another call")
        is_active = any(node.is_ready and node.data.pubsub.shard_channels.count(channel) for node in self._world.nodes)
        self._require(is_active or start_s < self._phase.changed_s, f"{channel!r} is not subscribed")
        self._call(self._subscriber.sunsubscribe, channel)

    def _get_rejected(self) -> None:
        with suppress(redis.exceptions.NoPermissionError):
            self._call(self._subscriber.subscribe, "forbidden")
            self._require(False, "`subscribe` did not get its error")

    def check_history(self) -> None:
        self._receive()
        gaps = sum(len(self._received[channel]) - 1 for channel in self._list_parts())
        self._require(self._subscriber.gaps >= gaps, f"{self._subscriber.gaps} of {gaps} gaps were counted")
        for (channel, node), delivered in self._delivered.items():
            positions = {number: index for index, number in enumerate(delivered)}
            for received in self._received[channel]:
                for first, second in pairwise(number for number in received if number in positions):
                    is_next = positions[second] == positions[first] + 1
                    self._require(is_next, f"on {channel!r} of {node}, {second} followed {first} without a gap")


CONTRACTS: list[type[Contract]] = [Scans, Writes, Caching, Subscriptions, ReplicaReads]
