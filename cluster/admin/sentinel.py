"""Read and fail over a group of standalone servers and their Sentinels."""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial

from pyredis_cluster.client.core.slot_map import parse_fields
from pyredis_cluster.node.findings.reports import describe_sync_conflict, find_write_error

from ..errors import NodeRefused, NodeUnreachable, OperatorError
from .connections import Access, AdminConnection, in_parallel
from .plan import Address
from .topology import parse_info
from .waiting import READY_TIMEOUT_S, wait_for

SERVICE_NAME = "mymaster"
"""The name under which local Sentinels monitor their primary."""
_NOT_READY_FLAGS = {"s_down", "disconnected", "failover_in_progress"}


@dataclass(frozen=True, slots=True)
class ProcessStatus:
    """What a server or a Sentinel says about itself.

    Attributes:
        role: "primary", "replica" or "sentinel", or "unknown" if it does not answer.
        primary: The server that it takes for the primary.
        epoch: A Sentinel's config epoch.
        offset: A server's replication offset.
        problem: Why it is not working normally, as the end of a sentence about it.
    """

    address: Address
    role: str
    primary: Address | None = None
    epoch: int | None = None
    offset: int | None = None
    problem: str | None = None


@dataclass(frozen=True, slots=True)
class GroupStatus:
    """The servers and the Sentinels at one moment."""

    processes: Sequence[ProcessStatus]

    def with_role(self, role: str) -> list[ProcessStatus]:
        return [each for each in self.processes if each.role == role]

    @property
    def primary(self) -> Address | None:
        """The primary according to the best informed Sentinel, or None if no Sentinel answers."""
        latest = max(self.with_role("sentinel"), key=lambda each: each.epoch or 0, default=None)
        return None if latest is None else latest.primary

    @property
    def is_serving(self) -> bool:
        return any(each.address == self.primary and not each.problem for each in self.with_role("primary"))

    def require_primary(self) -> Address:
        if self.primary is None:
            raise OperatorError("no Sentinel answers, so the primary is unknown. Start one first.")
        return self.primary

    def list_problems(self) -> list[str]:
        """Return what keeps the group from having one primary that all processes follow."""
        if self.primary is None:
            return ["no Sentinel answers"]
        problems = [] if self.is_serving else [f"the primary {self.primary} is not serving"]
        faulty = [each for each in self.processes if each.problem or each.primary != self.primary]
        return problems + [f"{each.address} {each.problem or f'does not follow {self.primary}'}" for each in faulty]


def read_group(addresses: Sequence[Address], access: Access) -> GroupStatus:
    return GroupStatus(in_parallel(partial(_read_process, access=access, expected=addresses), addresses))


def _read_process(address: Address, access: Access, expected: Sequence[Address]) -> ProcessStatus:
    with AdminConnection(address, access) as connection:
        try:
            connection.call("PING")
            info = parse_info(connection.text("INFO"))
            if "sentinel_masters" in info:
                return _read_sentinel(connection, info, expected)
        except NodeUnreachable:
            return ProcessStatus(address, "unknown", problem="is unreachable")
        except NodeRefused as error:
            return ProcessStatus(address, "unknown", problem=f"is unavailable: {error}")
    offset = int(info["master_repl_offset"])
    if info["role"] == "master":
        code = find_write_error(info)
        return ProcessStatus(address, "primary", address, offset=offset, problem=code and f"rejects writes with {code}")
    upstream = Address(info["master_host"], int(info["master_port"]))
    problem = None if info["master_link_status"] == "up" else "is not in sync"
    if "sync_conflict" in info:
        problem = describe_sync_conflict(upstream.host, upstream.port)
    return ProcessStatus(address, "replica", upstream, offset=offset, problem=problem)


def _read_sentinel(connection: AdminConnection, info: dict[str, str], expected: Sequence[Address]) -> ProcessStatus:
    def address_of(view: dict[str, str]) -> Address:
        return Address(view["ip"], int(view["port"]))

    primary = parse_fields(connection.call("SENTINEL", "MASTER", SERVICE_NAME))
    others = [each for kind in ("REPLICAS", "SENTINELS") for each in connection.call("SENTINEL", kind, SERVICE_NAME)]
    problems = ["is in TILT mode"] if info["sentinel_tilt"] != "0" else []
    for view in (primary, *map(parse_fields, others)):
        if address_of(view) in expected and _NOT_READY_FLAGS.intersection(view["flags"].split(",")):
            problems.append(f"sees {address_of(view)} as {view['flags']}")
        elif address_of(view) in expected and view.get("master-link-status") == "err":
            problems.append(f"has not seen {address_of(view)} in sync")
    epoch = int(primary["config-epoch"])
    return ProcessStatus(connection.address, "sentinel", address_of(primary), epoch, problem=next(iter(problems), None))


def wait_for_group(addresses: Sequence[Address], access: Access, timeout_s: float = READY_TIMEOUT_S) -> None:
    """Wait until these processes have no problems, or raise ClusterUnready."""
    wait_for(lambda: next(iter(read_group(addresses, access).list_problems()), None), timeout_s)


def fail_over_group(addresses: Sequence[Address], access: Access) -> Address:
    """Run SENTINEL FAILOVER and return the new primary, or raise OperatorError."""
    before = read_group(addresses, access)
    old = before.require_primary()
    leader = min(before.with_role("sentinel"), key=lambda each: (each.primary != old, each.problem is not None))
    with AdminConnection(leader.address, access) as connection:

        def describe_progress() -> str | None:
            state = parse_fields(connection.call("SENTINEL", "MASTER", SERVICE_NAME)).get("failover-state")
            return state and f"the failover is in the state {state}"

        connection.call("SENTINEL", "FAILOVER", SERVICE_NAME)
        wait_for(describe_progress, READY_TIMEOUT_S)
    if (new := read_group([leader.address], access).require_primary()) == old:
        raise OperatorError(f"the failover was aborted. The log of Sentinel {leader.address} says why.")
    return new
