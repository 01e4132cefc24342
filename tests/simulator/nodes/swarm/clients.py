"""The swarm's clients. They record no history, because the checks look at the nodes' keys."""

from collections.abc import Sequence
from contextlib import closing
from itertools import chain, count, islice
from random import Random
from typing import Any, NamedTuple

from pyredis_cluster.admin.plan import Address
from pyredis_cluster.chaos.workloads import tag_slot
from pyredis_cluster.client.protocol.errors import (
    AskError,
    ClientError,
    MovedError,
    ReadOnlyError,
    RedirectError,
    ResponseError,
)
from pyredis_cluster.client.protocol.resp import encode_commands
from pyredis_cluster.client.transport.connection import Connection
from pyredis_cluster.errors import OperatorError

from ..machine.scheduler import Waitable
from ..timeline import Violation
from ..world import World
from .generator import DATABASES, Generator, Mix, Request

GATEWAY_RATE = 0.1
PIPELINE_REQUESTS = (10, 30, 60, 90)
"""In a single shard. More shards get more pipelines, and so shorter ones."""

_tokens = count()


class Pipeline(NamedTuple):
    """Requests that a client is sending to a node."""

    address: Address
    database: int
    requests: list[Request]


class SwarmClient:
    """A client for one hash tag. It stays with a node until that redirects it or fails."""

    def __init__(self, world: World, tag: str, generator: Generator, gateways: Sequence[Address], rng: Random) -> None:
        self.slot = tag_slot(tag)
        self._world = world
        self._generator = generator
        self._gateways = gateways
        self._rng = rng
        self._connection: Connection | None = None
        self._address: Address | None = None
        self._moved_to: Address | None = None
        self._database = 0

    def tick(self, mix: Mix) -> None:
        try:
            self._send(self._connection or self._reconnect(), mix)
        except ClientError, OperatorError:
            self.close()

    def _send(self, connection: Connection, mix: Mix) -> None:
        raise NotImplementedError

    def _reconnect(self) -> Connection:
        self._address, self._moved_to = self._moved_to or self._choose_address(), None
        self._database = self._rng.choices(DATABASES, [3, 1])[0]
        self._connection = self._connect(self._address)
        return self._connection

    def _choose_address(self) -> Address:
        """Choose any node that takes itself for the slot's primary, even if it has been replaced."""
        if self._gateways and self._rng.random() < GATEWAY_RATE:
            return self._rng.choice(self._gateways)
        is_cluster, primaries = self._world.settings.is_cluster, self._world.list_primaries()
        if owners := [node for node in primaries if not is_cluster or node.core.myself.owned >> self.slot & 1]:
            return self._rng.choice(owners).address
        raise OperatorError("the slot has no primary")

    def _connect(self, address: Address) -> Connection:
        connection = self._world.access.connect(address)
        try:
            if self._database:
                connection.call("SELECT", self._database)
        except ResponseError:
            connection.close()
            raise
        return connection

    def _leave_if_redirected(self, replies: Sequence[Any]) -> None:
        self._moved_to = _find_redirect(replies, MovedError)
        if self._moved_to or any(isinstance(each, ReadOnlyError) for each in replies):
            self.close()

    def close(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()


class PipelineClient(SwarmClient, Waitable):
    """Sends a pipeline on each tick.

    Attributes:
        latest: Its last pipeline. It notifies its watchers just before it sends one.
    """

    def __init__(self, world: World, tag: str, generator: Generator, gateways: Sequence[Address], rng: Random) -> None:
        SwarmClient.__init__(self, world, tag, generator, gateways, rng)
        Waitable.__init__(self)
        self.latest: Pipeline | None = None

    def _send(self, connection: Connection, mix: Mix) -> None:
        size = self._rng.choice(PIPELINE_REQUESTS) // self._world.settings.shards
        requests = [self._generator.generate(mix, self._database) for _ in range(size)]
        assert self._address is not None
        self.latest = Pipeline(self._address, self._database, requests)
        self.notify()
        replies = self._exchange(connection, requests)
        if target := _find_redirect(replies, AskError):
            remaining = iter(replies)
            asked = [each for each in requests if _find_redirect([*islice(remaining, len(each))], AskError)]
            with closing(self._connect(target)) as other:
                self._exchange(other, [[[b"ASKING"], *request] for request in asked])
        self._leave_if_redirected(replies)

    def _exchange(self, connection: Connection, requests: list[Request]) -> list[Any]:
        replies = _exchange(connection, requests)
        for command, reply in zip(chain.from_iterable(requests), replies, strict=False):
            self._generator.observe(command, reply)
        return replies


class ReadingClient(SwarmClient):
    """Reads on the node and in the database of another client's pipeline, whose writes may be uncommitted."""

    _is_watching = False

    def read_beside(self, pipeline: Pipeline) -> None:
        if (self._address, self._database) != (pipeline.address, pipeline.database):
            self.close()
        self._address, self._database = pipeline.address, pipeline.database
        requests = self._generator.generate_reads(pipeline.requests, is_watching=self._is_watching)
        self._is_watching = requests[-1][0][0] == b"WATCH"
        try:
            if self._connection is None:
                self._connection = self._connect(pipeline.address)
                requests.append(self._generator.generate_quiet_fill())
            _exchange(self._connection, requests)
        except ClientError, OperatorError:
            self.close()


class BlockingClient(SwarmClient):
    """Keeps one blocking command outstanding. A tick never waits for its reply."""

    _is_waiting = False

    def _send(self, connection: Connection, mix: Mix) -> None:
        if not self._is_waiting:
            connection.send(*self._generator.generate_blocking(mix))
            self._is_waiting = True
        elif connection.wire.wait_readable(0):
            reply, self._is_waiting = connection.receive(), False
            self._leave_if_redirected([reply])
            self.tick(mix)

    def close(self) -> None:
        self._is_waiting = False
        super().close()


def _exchange(connection: Connection, requests: list[Request]) -> list[Any]:
    """Send a pipeline, and check that each command gets one reply."""
    commands = [*chain.from_iterable(requests)]
    token = f"token {next(_tokens)}"  # The error quotes it, whatever state the node is in.
    try:
        connection.exchange(encode_commands([*commands, [token.encode()]]), len(commands) + 1)
    finally:
        replies: list[Any] = connection.wire.replies
        has_token = bool(replies) and isinstance(replies[-1], ResponseError) and token in str(replies[-1])
        if has_token != (len(replies) > len(commands)):
            raise Violation("wrong-reply-count", f"{commands} got {replies}")
    return replies


def _find_redirect(replies: Sequence[Any], kind: type[RedirectError]) -> Address | None:
    return next((Address(reply.host, reply.port) for reply in replies if isinstance(reply, kind)), None)
