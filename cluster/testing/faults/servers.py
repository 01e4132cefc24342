"""What faults find out about a fixture's servers, and do to them."""

import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from itertools import product
from typing import Any, Protocol

from pyredis_cluster.client.core.slot_map import parse_fields
from pyredis_cluster.client.protocol.errors import ResponseError
from pyredis_cluster.client.protocol.resp import Argument

from ...admin.connections import Access, AdminConnection, command_text
from ...admin.durability import allowing_data_loss
from ...admin.membership import promote
from ...admin.plan import Address
from ...admin.sentinel import SERVICE_NAME, fail_over_group, read_group, wait_for_group
from ...admin.topology import Member, read_member
from ...admin.waiting import READY_TIMEOUT_S, wait_for
from ...errors import NodeRefused, OperatorError
from ...resharding.migrate_keys import finish_slot, migrate, open_slot
from .link import Request

CLIENT_NAME = "pyredis-faults"
"""The nodes leave this client out of `commands_seen`."""
_DOWN_AFTER_MS = 300
_KEYS_MAX = 16
"""Only this many keys of a request are candidates for expiry and eviction."""


class Group(Protocol):
    """The processes of a fixture."""

    is_cluster: bool
    is_tainted: bool

    @property
    def access(self) -> Access: ...
    def list_servers(self) -> list[Address]: ...
    def list_sentinels(self) -> list[Address]: ...
    def list_pids(self) -> list[int]: ...
    def advance_clock(self, elapsed_us: int) -> None: ...


class Servers:
    """Any thread may call these methods. They raise `OperatorError`."""

    def __init__(self, group: Group) -> None:
        self.group = group
        self.unreachable: list[tuple[Address, str]] = []
        """The servers and routes at which every request of the application has its connection closed."""
        self._lock = threading.Lock()
        self._connections: dict[Address, AdminConnection] = {}
        self._reversals: list[Callable[[], None]] = []

    def reset(self) -> bool:
        """Try to move a cluster's roles and slots back, unless it is tainted. Return whether there were any to move."""
        reversals, self._reversals = [] if self.group.is_tainted else self._reversals, []
        with suppress(OperatorError):  # The caller checks the result.
            for reverse in reversed(reversals):
                reverse()
        self.close()
        return bool(reversals)

    def close(self) -> None:
        with self._lock:
            while self._connections:
                self._connections.popitem()[1].close()

    def call(self, address: Address, *args: Argument, database: int = 0) -> Any:
        with self._lock:
            if (connection := self._connections.get(address)) is None:
                connection = self._connections[address] = AdminConnection(address, self.group.access)
            connection.drop_if_closed()
            *_, reply = connection.pipeline([("CLIENT", "SETNAME", CLIENT_NAME), ("SELECT", database), args])
        if isinstance(reply, ResponseError):
            raise NodeRefused(address, command_text(args), reply.message)
        return reply

    def undo(self, address: Address, *args: Argument) -> None:
        """Run a command that ends a fault, unless the test has stopped that server."""
        if address in self.list_running():
            self.call(address, *args)

    # Finding out

    def list_running(self) -> list[Address]:
        return self.group.list_servers()

    def find_server(self, request: Request) -> Address:
        """Return the server on which a request will run, or that of its first key."""
        if request.route == "gateway" and request.slot is not None:
            return self._find_owner(request.slot, request.link.address)
        return request.link.address

    def find_primary(self, request: Request) -> Address:
        """Like `find_server`, but return its primary if that is a replica."""
        role = self.call(server := self.find_server(request), "ROLE")
        return server if role[0] == b"master" else Address(server.host, int(role[2]))

    def _find_owner(self, slot: int, asked: Address) -> Address:
        for first, last, (_, port, *_), *_ in self.call(asked, "CLUSTER", "SLOTS"):
            if first <= slot <= last:
                return Address(asked.host, port)
        raise OperatorError(f"slot {slot} has no owner")

    def list_primaries(self) -> list[Address]:
        return [each for each in self.list_running() if self.call(each, "ROLE")[0] == b"master"]

    def list_replicas(self, primary: Address) -> list[Address]:
        role = self.call(primary, "ROLE")
        ports = [int(port) for _, port, _ in role[2]] if role[0] == b"master" else []
        return [each for each in self.list_running() if each.port in ports] if ports else []

    def read_setting(self, address: Address, name: str) -> str:
        return str(self.call(address, "CONFIG", "GET", name)[1].decode())

    def read_ttls_ms(self, request: Request) -> dict[bytes, int]:
        """Return the TTL, or -1, of each key of a request that exists on its primary."""
        ttls_ms: dict[bytes, int] = {}
        primary = self.find_primary(request)
        for key in request.keys[:_KEYS_MAX]:
            with suppress(NodeRefused):  # It is on another shard.
                if (ttl_ms := self.call(primary, "PTTL", key, database=request.database)) != -2:
                    ttls_ms[key] = ttl_ms
        return ttls_ms

    def list_clients(self, address: Address, flags: str) -> list[str]:
        """Return the IDs of the clients that have one of these flags of CLIENT LIST, apart from Sentinels."""
        lines = self.call(address, "CLIENT", "LIST").decode(errors="replace").splitlines()
        clients = (dict(field.partition("=")[::2] for field in line.split()) for line in lines)
        return [c["id"] for c in clients if {*c["flags"]} & {*flags} and not c["name"].startswith("sentinel-")]

    def has_subscribers(self) -> bool:
        return any(self.list_clients(each, "P") for each in self.list_running())

    # Connections

    def disconnect(self, address: Address, flags: str) -> None:
        for client_id in self.list_clients(address, flags):
            self.call(address, "CLIENT", "KILL", "ID", client_id)

    @contextmanager
    def being_unreachable(self, address: Address, route: str) -> Iterator[None]:
        """Close each connection that sends or awaits something. Idle ones survive, as they do a network outage."""
        self.unreachable.append((address, route))
        try:
            self.disconnect(address, "bPt")  # blocked, subscribed or tracking
            yield
        finally:
            self.unreachable.remove((address, route))

    # Replication

    def wait_for_replicas(self, primary: Address, replicas: list[Address]) -> None:
        """Wait until replicas have all that their primary has now."""
        offset = self.call(primary, "ROLE")[1]

        def find_lagging() -> str | None:
            for replica in replicas:
                role = self.call(replica, "ROLE")
                if role[0] != b"slave" or role[2:4] != [primary.port, b"connected"] or role[4] < offset:
                    return f"{replica} has not caught up with {primary}"
            return None

        wait_for(find_lagging, READY_TIMEOUT_S)

    def pause_replicas(self, primary: Address) -> list[Address]:
        """Let a primary's replicas catch up, stop them there, and return them."""
        replicas = self.list_replicas(primary)
        self.wait_for_replicas(primary, replicas)
        for replica in replicas:
            self.call(replica, "DEBUG", "PAUSE-REPLICATION", 1)
        return replicas

    def resume_replicas(self, replicas: list[Address]) -> None:
        for replica in replicas:
            self.undo(replica, "DEBUG", "PAUSE-REPLICATION", 0)

    # Failovers. Each returns once every process names the new primary.

    def fail_over(self, primary: Address) -> None:
        """Replace a primary without losing a write."""
        if self.group.is_cluster:
            self._promote(successor := self.list_replicas(primary)[0], primary)
            self._reversals.append(partial(self._promote, primary, successor))
        else:
            everyone = [*self.list_running(), *self.group.list_sentinels()]
            fail_over_group(everyone, self.group.access)
            wait_for_group(everyone, self.group.access)

    @contextmanager
    def forcing_failover(self, primary: Address) -> Iterator[None]:
        """Replace a primary without asking it. Its connections stay open during the block."""
        if self.group.is_cluster:
            self._promote(self.list_replicas(primary)[0], primary, "FORCE")
            self.group.is_tainted = True  # The old primary has set its data aside.
            yield
            return
        sentinels = self.group.list_sentinels()
        others = [each for each in (*self.list_running(), *sentinels) if each != primary]
        with ExitStack() as undo:
            for sentinel in sentinels:
                usual_ms = parse_fields(self.call(sentinel, "SENTINEL", "MASTER", SERVICE_NAME))[
                    "down-after-milliseconds"
                ]
                set_down_after = ("SENTINEL", "SET", SERVICE_NAME, "down-after-milliseconds")
                undo.callback(self.call, sentinel, "DEBUG", "CUT-OFF")
                undo.callback(self.call, sentinel, *set_down_after, usual_ms)
                self.call(sentinel, "DEBUG", "CUT-OFF", primary.port)
                self.call(sentinel, *set_down_after, _DOWN_AFTER_MS)
            wait_for_group(others, self.group.access)
            yield
            successor = read_group(sentinels, self.group.access).require_primary()
            self.call(primary, "REPLICAOF", successor.host, successor.port)  # Sentinel would wait 8 seconds first.
            self.call(primary, "CLIENT", "KILL", "TYPE", "normal")

    def _promote(self, replica: Address, primary: Address, mode: str | None = None) -> None:
        others = [each for each in self.list_replicas(primary) if each != replica]
        with self._reading_members(replica) as (member,):
            self._wait_for_owner(next(iter(promote(member, mode).myself.slots)), replica)
        self.wait_for_replicas(replica, [primary, *others])

    def _wait_for_owner(self, slot: int, owner: Address) -> None:
        def find_unaware() -> str | None:
            unaware = [each for each in self.list_running() if self._find_owner(slot, each) != owner]
            return f"{unaware[0]} does not know that {owner} has slot {slot}" if unaware else None

        wait_for(find_unaware, READY_TIMEOUT_S)

    @contextmanager
    def _reading_members(self, *addresses: Address) -> Iterator[list[Member]]:
        with ExitStack() as opened:
            yield [read_member(opened.enter_context(AdminConnection(each, self.group.access))) for each in addresses]

    # Slots

    @contextmanager
    def moving_slot(self, request: Request) -> Iterator[None]:
        """Move a request's first key to another primary, and the rest of its slot when the block ends."""
        slot = request.slot
        assert slot is not None
        owner = self._find_owner(slot, request.link.address)
        other = next(each for each in self.list_primaries() if each != owner)
        with self._opening_slot(slot, owner, other) as (source, target):
            source.connection.call("SELECT", request.database)
            migrate(slot, request.keys[:1], request.database, source, target)
            source.connection.call("SELECT", 0)
            yield

        def move_back() -> None:
            with self._opening_slot(slot, other, owner):
                pass

        self._reversals.append(move_back)

    @contextmanager
    def _opening_slot(self, slot: int, owner: Address, other: Address) -> Iterator[tuple[Member, Member]]:
        # Sync mode rejects MIGRATE unless data loss is allowed.
        with self._reading_members(owner, other) as (source, target), allowing_data_loss([source, target]):
            open_slot(slot, source, target)
            yield source, target
            finish_slot(slot, source, target, [], lambda count: None)
        self._wait_for_owner(slot, other)


class Survey(Servers):
    """Answers from what the servers said at the start, except about keys.

    A recording asks at each request which faults are possible. Asking every server each time could delay the request
    until its client times out, and so change what is recorded.
    """

    def __init__(self, group: Group) -> None:
        super().__init__(group)
        self._running = group.list_servers()
        self._replies: dict[tuple[object, ...], Any] = {}
        questions = [("ROLE",), ("CONFIG", "GET", "cluster-durability"), ("CONFIG", "GET", "maxmemory-policy")]
        self._has_subscribers = False
        with suppress(OperatorError):
            for address, args in product(self._running, questions):
                self._replies[address, *args] = self.call(address, *args)
            self._has_subscribers = super().has_subscribers()

    def on_request(self, request: Request) -> None:
        self._has_subscribers |= request.command in ("subscribe", "psubscribe", "ssubscribe")

    def call(self, address: Address, *args: Argument, database: int = 0) -> Any:
        return self._replies.get((address, *args)) or super().call(address, *args, database=database)

    def list_running(self) -> list[Address]:
        return self._running

    def has_subscribers(self) -> bool:
        return self._has_subscribers and super().has_subscribers()
