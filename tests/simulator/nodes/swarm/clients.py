"""The swarm's clients. They record no history, because the checks look at the nodes' keys."""

from collections.abc import Sequence
from contextlib import closing
from itertools import count, islice
from random import Random
from typing import Any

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

from ..timeline import Violation
from ..world import World
from .generator import DATABASES, Generator, Mix, Request

GATEWAY_RATE = 0.1
PIPELINE_REQUESTS = (10, 30, 60, 90)
"""In a single shard. More shards get more pipelines, and so shorter ones."""

_tokens = count()


class SwarmClient:
    """A client for one hash tag. It stays with a node until that redirects it or fails."""

    def __init__(self, world: World, tag: str, generator: Generator, gateways: Sequence[Address], rng: Random) -> None:
        self.slot = tag_slot(tag)
        self._world = world
        self._generator = generator
        self._gateways = gateways
        self._rng = rng
        self._connection: Connection | None = None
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
        address, self._moved_to = self._moved_to or self._choose_address(), None
        self._database = self._rng.choices(DATABASES, [3, 1])[0]
        self._connection = self._connect(address)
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


class PipelineClient(SwarmClient):
    """Sends a pipeline on each tick, and checks that each command gets one reply."""

    def _send(self, connection: Connection, mix: Mix) -> None:
        size = self._rng.choice(PIPELINE_REQUESTS) // self._world.settings.shards
        requests = [self._generator.generate(mix, self._database) for _ in range(size)]
        replies = self._exchange(connection, requests)
        if target := _find_redirect(replies, AskError):
            remaining = iter(replies)
            asked = [each for each in requests if _find_redirect([*islice(remaining, len(each))], AskError)]
            with closing(self._connect(target)) as other:
                self._exchange(other, [[[b"ASKING"], *request] for request in asked])
        self._leave_if_redirected(replies)

    def _exchange(self, connection: Connection, requests: list[Request]) -> list[Any]:
        commands = [command for request in requests for command in request]
        token = f"token {next(_tokens)}"  # The error quotes it, whatever state the node is in.
        try:
            connection.exchange(encode_commands([*commands, [token.encode()]]), len(commands) + 1)
        finally:
            replies = connection.wire.replies
            has_token = bool(replies) and isinstance(replies[-1], ResponseError) and token in str(replies[-1])
            if has_token != (len(replies) > len(commands)):
                raise Violation("wrong-reply-count", f"{commands} got {replies}")
        for command, reply in zip(commands, replies, strict=False):
            self._generator.observe(command, reply)
        return replies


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


def _find_redirect(replies: Sequence[Any], kind: type[RedirectError]) -> Address | None:
    return next((Address(reply.host, reply.port) for reply in replies if isinstance(reply, kind)), None)
