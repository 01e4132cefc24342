"""The faults. Each is a function that starts while a request is stopped, and does only what can happen to Redis."""

import threading
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from math import inf

from ...admin.plan import Address
from .link import Request, Status
from .servers import Servers

_POLL_FIRST_S = 0.0005
_POLL_MAX_S = 0.01
_UNUSED_PORT = 1
_CENTURY_MS = 100 * 365 * 86_400_000


@dataclass(frozen=True)
class Hit:
    """A request that gets a fault.

    Attributes:
        released: Set when the fault is to end.
        undo: Closed after that.
        hold_s: The most time for which something is held back.
        yields_to_client: Whether a hold also ends once the client sends more, or closes its connection.
        on_holding: Tells the test that the fault is in place, although its function has not returned.
    """

    request: Request
    servers: Servers
    released: threading.Event
    undo: ExitStack
    hold_s: float
    yields_to_client: bool
    on_holding: Callable[[], None]

    def wait_until(self, condition: Callable[[Status], bool], timeout_s: float = inf) -> Status | None:
        """Return the status that meets a condition, or None if the connection, the fault or the time ends first."""
        deadline_s, poll_s = time.monotonic() + timeout_s, _POLL_FIRST_S
        while (status := self.request.read_status()) and not condition(status):
            if (left_s := deadline_s - time.monotonic()) <= 0 or self.released.wait(min(poll_s, left_s)):
                return None
            poll_s = min(2 * poll_s, _POLL_MAX_S)
        return status

    def run(self, error: tuple[str, str] | None = None) -> Status | None:
        """Run the command and withhold its reply. Return None if the connection or the fault ends before it does."""
        self.request.start(error)
        return self.wait_until(lambda status: status.has_ended)

    def wait_for_release(self, timeout_s: float = inf) -> None:
        self.on_holding()
        self.released.wait(min(timeout_s, threading.TIMEOUT_MAX))

    def hold(self, before: Status | None) -> None:
        """Keep the connection stalled. `before` is its status when the request arrived."""
        if not self.yields_to_client:
            self.wait_for_release(self.hold_s)
        elif before is not None:
            self.wait_until(lambda status: status.input_bytes > before.input_bytes, self.hold_s)


Condition = Callable[[Request, Servers], object]


@dataclass(frozen=True)
class Fault:
    """A kind of fault.

    Attributes:
        event: Completes "Failed when ...".
        is_possible: Whether it can happen at a request.
        is_worthwhile: Whether a sweep tries it there although the user has not named it.
    """

    name: str
    group: str
    event: str
    inject: Callable[[Hit], None]
    is_possible: Condition
    is_worthwhile: Condition


FAULTS: dict[str, Fault] = {}
"""In the order in which a sweep tries them."""


def _always(request: Request, servers: Servers) -> bool:
    return True


def _runs_now(request: Request, servers: Servers) -> bool:
    return not request.is_queued and request.command != "multi"


def _writes(request: Request, servers: Servers) -> bool:
    return request.may_write


def _writes_now(request: Request, servers: Servers) -> bool:
    return request.may_write and not request.is_queued


def _fault(
    name: str, group: str, event: str, *, needs: Condition = _always, swept_if: Condition = _runs_now
) -> Callable[[Callable[[Hit], None]], None]:
    def register(inject: Callable[[Hit], None]) -> None:
        FAULTS[name] = Fault(name, group, event, inject, needs, swept_if)

    return register


def find_fault(name: str) -> Fault:
    """Return a fault, or raise ValueError."""
    if name not in FAULTS:
        raise ValueError(f"there is no fault {name!r}: choose from {', '.join(FAULTS)}")
    return FAULTS[name]


# Connections


@_fault("unreachable", "connection", "the server became unreachable", swept_if=_always)
def _become_unreachable(hit: Hit) -> None:
    hit.undo.enter_context(hit.servers.being_unreachable(hit.request.link.address, hit.request.route))
    hit.request.close()


@_fault("disconnect", "connection", "the connection closed before the command ran", swept_if=_always)
def _disconnect(hit: Hit) -> None:
    hit.request.close()


@_fault("lose-reply", "connection", "the command ran but the connection closed without a reply")
def _lose_reply(hit: Hit) -> None:
    if hit.run():
        hit.request.close()


def _cut_reply(hit: Hit) -> None:
    if status := hit.run():
        hit.request.close(status.withheld_bytes // 2)


HANDSHAKE_FAULT = "cut-handshake"
"""The only fault that selects the commands of a handshake by default. All others select the remaining commands."""
_fault("cut-reply", "connection", "the connection closed in the middle of the reply")(_cut_reply)
_fault(HANDSHAKE_FAULT, "connection", "the connection closed")(_cut_reply)


@_fault("silence", "connection", "the command ran but its reply never came")
def _go_silent(hit: Hit) -> None:
    if hit.run():
        hit.wait_for_release()
        hit.request.close()


# Timing


@_fault("hold-request", "timing", "the request arrived late")
def _hold_request(hit: Hit) -> None:
    hit.hold(hit.request.read_status())


@_fault("stray-request", "timing", "the request arrived only after the block", swept_if=lambda *_: False)
def _let_request_stray(hit: Hit) -> None:
    hit.wait_for_release()


@_fault("hold-reply", "timing", "the reply arrived late")
def _hold_reply(hit: Hit) -> None:
    before = hit.request.read_status()
    if hit.run():
        hit.hold(before)


# The server's state


def _needs_scripts(request: Request, servers: Servers) -> bool:
    return not request.is_queued and any(name.startswith("evalsha") for name in request.commands_run)


@_fault("flush-scripts", "server", "the server lost its scripts", swept_if=_needs_scripts)
def _flush_scripts(hit: Hit) -> None:
    for server in hit.servers.list_running():
        hit.servers.call(server, "SCRIPT", "FLUSH")


@_fault("out-of-memory", "server", "the server ran out of memory", swept_if=_writes)
def _run_out_of_memory(hit: Hit) -> None:
    server = hit.servers.find_server(hit.request)
    was_full = hit.servers.call(server, "DEBUG", "FULL-MEMORY", 1)
    if not was_full:
        hit.undo.callback(hit.servers.undo, server, "DEBUG", "FULL-MEMORY", 0)


def _has_subscribers(request: Request, servers: Servers) -> bool:
    return servers.has_subscribers()


@_fault("drop-subscribers", "server", "the subscribers were disconnected", needs=_has_subscribers)
def _drop_subscribers(hit: Hit) -> None:
    for server in hit.servers.list_running():
        hit.servers.disconnect(server, "P")


def _list_ttls_ms(request: Request, servers: Servers) -> list[int]:
    return [ttl_ms for ttl_ms in servers.read_ttls_ms(request).values() if 0 <= ttl_ms < _CENTURY_MS]


@_fault("expire", "data-loss", "the key expired", needs=_list_ttls_ms)
def _expire(hit: Hit) -> None:
    """Let the time pass, because a key never expires before those with an earlier deadline."""
    hit.servers.group.advance_clock(1000 * (min(_list_ttls_ms(hit.request, hit.servers), default=0) + 1))


def _list_evictable(request: Request, servers: Servers) -> list[bytes]:
    policy = servers.read_setting(servers.find_primary(request), "maxmemory-policy")
    if policy == "noeviction" or request.is_queued:
        return []
    return [key for key, ttl_ms in servers.read_ttls_ms(request).items() if ttl_ms >= 0 or policy.startswith("allkeys")]


def _list_existing(request: Request, servers: Servers) -> list[bytes]:
    return [*servers.read_ttls_ms(request)]


@_fault("evict", "data-loss", "the key was evicted", needs=_list_existing, swept_if=_list_evictable)
def _evict(hit: Hit) -> None:
    request, servers = hit.request, hit.servers
    for key in (_list_evictable(request, servers) or _list_existing(request, servers))[:1]:
        servers.call(servers.find_primary(request), "DEBUG", "EVICT", key, database=request.database)


# Replication


def _has_replicas(request: Request, servers: Servers) -> bool:
    return bool(servers.list_replicas(servers.find_server(request)))


def _replicates_later(request: Request, servers: Servers) -> bool:
    is_sync = servers.group.is_cluster and servers.read_setting(request.link.address, "cluster-durability") == "sync"
    return _has_replicas(request, servers) and not is_sync


@_fault("pause-replication", "topology", "the replicas fell behind", needs=_replicates_later, swept_if=_writes_now)
def _pause_replication(hit: Hit) -> None:
    replicas = hit.servers.pause_replicas(hit.servers.find_server(hit.request))
    hit.request.finish()
    hit.wait_for_release(hit.hold_s)
    hit.servers.resume_replicas(replicas)


def _can_be_demoted(request: Request, servers: Servers) -> bool:
    return _has_replicas(request, servers) or not (servers.group.is_cluster or servers.group.list_sentinels())


@_fault("demote", "topology", "the server became a replica", needs=_can_be_demoted, swept_if=_writes_now)
def _demote(hit: Hit) -> None:
    server = hit.servers.find_server(hit.request)
    if _has_replicas(hit.request, hit.servers):
        hit.servers.fail_over(server)
    else:
        hit.servers.call(server, "REPLICAOF", server.host, _UNUSED_PORT)
        hit.undo.callback(hit.servers.undo, server, "REPLICAOF", "NO", "ONE")


def _go_down(hit: Hit, server: Address) -> None:
    hit.undo.enter_context(hit.servers.being_unreachable(server, "direct"))


@_fault("failover", "topology", "the primary failed after the command had reached a replica", needs=_has_replicas)
def _fail_over(hit: Hit) -> None:
    primary = hit.servers.find_server(hit.request)
    if hit.run():
        _go_down(hit, primary)
        hit.servers.fail_over(primary)
        hit.request.close()


@_fault(
    "lossy-failover",
    "data-loss",
    "a failover lost the acknowledged write",
    needs=_replicates_later,
    swept_if=_writes_now,
)
def _fail_over_and_lose_write(hit: Hit) -> None:
    primary = hit.servers.find_server(hit.request)
    hit.undo.callback(hit.servers.resume_replicas, hit.servers.pause_replicas(primary))
    if hit.run():
        _go_down(hit, primary)
        with hit.servers.forcing_failover(primary):
            hit.request.finish()


# Slots


def _can_move(request: Request, servers: Servers) -> bool:
    return servers.group.is_cluster and request.slot is not None and len(servers.list_primaries()) > 1


@_fault("move-slot", "topology", "the slot moved to another node", needs=_can_move)
def _move_slot(hit: Hit) -> None:
    with hit.servers.moving_slot(hit.request):
        pass


@_fault("half-move-slot", "topology", "the slot was being moved to another node", needs=_can_move)
def _half_move_slot(hit: Hit) -> None:
    with hit.servers.moving_slot(hit.request):
        hit.request.finish()
        hit.wait_for_release(hit.hold_s)
