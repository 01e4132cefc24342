"""The three ways to reach a cluster under test: direct connections, the bundled client and the gateway.

Each reports exactly what its contract lets it know about a request, so that `verify` tests that contract too.
"""

import random
from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import accumulate
from typing import Any, Protocol

from pyredis_cluster.client.core import operations
from pyredis_cluster.client.core.plans import Command
from pyredis_cluster.client.core.transactions import TransactionState
from pyredis_cluster.client.protocol.error_texts import SCRIPT_REJECTED
from pyredis_cluster.client.protocol.errors import ClientError, MovedError, ResponseError, TransportError
from pyredis_cluster.client.protocol.resp import Argument, to_args
from pyredis_cluster.client.transport.connection import Connection
from pyredis_cluster.gossip.model.slots import key_slot

from ..admin.connections import Access
from ..admin.plan import Address
from ..admin.sentinel import SERVICE_NAME

Words = Sequence[Argument]
"""The name and the arguments of one command."""
Seeds = Callable[[], Sequence[Address]]

REJECTIONS = frozenset(
    {"MOVED", "ASK", "TRYAGAIN", "CLUSTERDOWN", "LOADING", "MASTERDOWN", "READONLY"}
    | {"OOM", "BUSY", "NOREPLICAS", "MISCONF", "EXECABORT", "UNBLOCKED"}
)
"""Error codes that promise that a command had no effect. No script of a workload imitates them."""
_SCRIPT_REJECTION = f"ERR {SCRIPT_REJECTED}"
"""What a script gets in place of a redirect. It can only happen before the script's first write."""


@dataclass(frozen=True, slots=True)
class Request:
    """An operation that is yet to be sent.

    Attributes:
        commands: Several commands run as one transaction, whose reply is that of EXEC.
        parse: Converts the reply to the model's result. It also receives errors other than `REJECTIONS`, and raises
            if it does not expect them.
    """

    model: str
    key: str
    function: str
    args: tuple[Any, ...]
    commands: Sequence[Words]
    parse: Callable[[Any], Any]

    @property
    def is_transaction(self) -> bool:
        return len(self.commands) > 1

    @property
    def slot(self) -> int:
        return key_slot(self.key.encode())


@dataclass(frozen=True, slots=True)
class Response:
    """A reply or a `ClientError`, and the port of the node that was asked, if the client knows it."""

    reply: Any
    node: int | None = None


class Client(Protocol):
    """A client for use by one thread."""

    def execute(self, pipeline: Sequence[Request]) -> list[Response]:
        """Send one transaction, or any number of single commands, and return a response to each request."""

    def close(self) -> None:
        """Close all connections."""


class _Connections:
    """Connections to single nodes that are opened on demand and never retry."""

    def __init__(self, access: Access) -> None:
        self._access = access
        self._open: dict[Address, Connection] = {}

    def exchange(self, address: Address, requests: Sequence[Sequence[Words]]) -> list[Any]:
        """Send each list of commands, as a transaction if there are several, and return a reply or error for each."""
        try:
            connection = self._open.get(address) or self._connect(address)
        except ClientError as error:
            return [TransportError(str(error))] * len(requests)
        framed = [[("MULTI",), *commands, ("EXEC",)] if len(commands) > 1 else commands for commands in requests]
        failure = None
        try:
            connection.pipeline(words for commands in framed for words in commands)
        except TransportError as error:
            self._open.pop(address).close()
            failure = TransportError(str(error), maybe_applied=True)
        replies = connection.wire.replies
        return [replies[end - 1] if end <= len(replies) else failure for end in accumulate(map(len, framed))]

    def _connect(self, address: Address) -> Connection:
        access = self._access
        self._open[address] = Connection(
            address.host,
            address.port,
            access.timeout_ms,
            username=access.username,
            password=access.password,
            tls=access.context,
        )
        return self._open[address]

    def close(self) -> None:
        while self._open:
            self._open.popitem()[1].close()


class DirectClient:
    """Sends each request once, to the node that it believes to own the slot.

    It updates its slot map only after an error, so it keeps talking to a replaced primary for as long as that answers.
    """

    def __init__(self, seeds: Seeds, access: Access, rng: random.Random) -> None:
        self._seeds = seeds
        self._rng = rng
        self._connections = _Connections(access)
        self._ranges: list[tuple[int, int, Address]] = []
        self._is_stale = True

    def execute(self, pipeline: Sequence[Request]) -> list[Response]:
        if self._is_stale:
            self._refresh()
        by_node: dict[Address, list[int]] = defaultdict(list)
        for index, request in enumerate(pipeline):
            by_node[self._owner(request.slot)].append(index)
        responses: dict[int, Response] = {}
        for address, indexes in by_node.items():
            replies = self._connections.exchange(address, [pipeline[index].commands for index in indexes])
            for index, reply in zip(indexes, replies, strict=True):
                responses[index] = Response(reply, address.port)
                self._is_stale |= isinstance(reply, TransportError) or is_rejection(reply)
                if isinstance(reply, MovedError):  # On a slow network, a fragmented slot map may never arrive in time.
                    self._ranges.insert(0, (reply.slot, reply.slot, Address(reply.host or address.host, reply.port)))
        return [responses[index] for index in range(len(pipeline))]

    def _owner(self, slot: int) -> Address:
        owners = (address for first, last, address in self._ranges if first <= slot <= last)
        return next(owners, None) or self._rng.choice(self._seeds())

    def _refresh(self) -> None:
        seed = self._rng.choice(self._seeds())
        (reply,) = self._connections.exchange(seed, [[("CLUSTER", "SLOTS")]])
        if isinstance(reply, list):
            self._ranges = [
                (first, last, Address(primary[0].decode() or seed.host, primary[1]))
                for first, last, primary, *_ in reply
            ]
        self._is_stale = False  # If that has failed, the next error tries again.

    def close(self) -> None:
        self._connections.close()


class StandaloneClient:
    """Treats a gateway or a node as a single server, and calls `choose_address` again when it is disconnected."""

    def __init__(self, choose_address: Callable[[], Address], access: Access) -> None:
        self._choose_address = choose_address
        self._connections = _Connections(access)
        self._address = choose_address()

    def execute(self, pipeline: Sequence[Request]) -> list[Response]:
        replies = self._connections.exchange(self._address, [request.commands for request in pipeline])
        if isinstance(replies[-1], TransportError):
            self._address = self._choose_address()
        return [Response(reply) for reply in replies]

    def close(self) -> None:
        self._connections.close()


class BundledClient:
    """`ClusterClient`, below the layer that converts replies and errors to redis-py's."""

    def __init__(
        self,
        seeds: Sequence[Address],
        access: Access,
        *,
        retry_timeout_ms: float,
        retry_writes: bool = False,
        via_sentinel: bool = False,
    ) -> None:
        # Imported here so that the other CLI commands start without redis-py.
        from pyredis_cluster.client.sync.client import ClusterClient

        addresses = [(address.host, address.port) for address in seeds]
        self._client = ClusterClient(
            startup_nodes=() if via_sentinel else addresses,
            sentinels=addresses if via_sentinel else (),
            service_name=SERVICE_NAME if via_sentinel else "",
            sentinel_password=access.password if via_sentinel else None,
            username=access.username,
            password=access.password,
            socket_connect_timeout=access.timeout_ms / 1000,
            socket_timeout=access.timeout_ms / 1000,
            retry_timeout_ms=retry_timeout_ms,
            attempts_max=int(retry_timeout_ms),
            retry_writes=retry_writes,
            **(access.tls.client_options if access.tls is not None else {}),
        )

    def execute(self, pipeline: Sequence[Request]) -> list[Response]:
        return [Response(reply) for reply in self._client.run(self._operation(pipeline))]

    def _operation(self, pipeline: Sequence[Request]) -> operations.Operation[list[Any]]:
        commands = [Command(to_args(words)) for request in pipeline for words in request.commands]
        try:
            if not pipeline[0].is_transaction:
                return (yield from self._client.operations.pipeline(commands))
            transaction = TransactionState(self._client.operations)
            for command in commands:
                transaction.check(command.args)
            return [(yield from transaction.execute(commands))]
        except ClientError as error:
            return [error] * len(pipeline)

    def close(self) -> None:
        self._client.close()


def is_rejection(reply: Any) -> bool:
    """Return whether a response proves that the request had no effect."""
    if isinstance(reply, ResponseError):
        return reply.code in REJECTIONS or reply.message.startswith(_SCRIPT_REJECTION)
    if isinstance(reply, TransportError):
        return not reply.maybe_applied
    return isinstance(reply, ClientError)
