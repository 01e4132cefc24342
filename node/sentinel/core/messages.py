"""What a Sentinel reads from the network: the hellos of its peers, and the INFO of servers."""

import re
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from pyredis_cluster.gossip.model.member import DEFAULT_PRIORITY

from ...replication.lineage import Cause, Lineage, has_cause, read_lineage
from ...replication.restart_guard import AHEAD
from .settings import PORT_MAX

EPOCH_MAX: Final = 1 << 62
"""The highest epoch accepted from the network. It leaves room to count on within 64 bits."""

_HELLO: Final = re.compile(r"([^,\s]+),(\d{1,5}),(\w{40}),(\d{1,19}),([^,]+),([^,\s]+),(\d{1,5}),(\d{1,19})", re.ASCII)
_INFO_FIELD: Final = re.compile(
    r"\n((?:run_id|role|master_|slave|second_|repl|hello_|sync_conflict|uptime_in_s|loading)\w*):([^\r]*)"
)
_INFO_REPLICA: Final = re.compile(r"ip=([^,\s]+),port=(\d+)(?:,state=(\w+))?")


class Address(NamedTuple):
    """An IP address or a host name, and a port."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def has_valid_port(self) -> bool:
        return 0 < self.port <= PORT_MAX


class Hello(NamedTuple):
    """A Sentinel's announcement of itself, and of the address that it has for a primary."""

    sender: Address
    sender_id: str
    current_epoch: int
    name: str
    primary: Address
    config_epoch: int

    def __str__(self) -> str:
        words = (*self.sender, self.sender_id, self.current_epoch, self.name, *self.primary, self.config_epoch)
        return ",".join(map(str, words))


def parse_hello(text: str) -> Hello | None:
    """Parse a hello, or return None if it is malformed."""
    if (match := _HELLO.fullmatch(text)) is None:
        return None
    host, port, sender_id, current_epoch, name, primary_host, primary_port, config_epoch = match.groups()
    sender, primary = Address(host, int(port)), Address(primary_host, int(primary_port))
    hello = Hello(sender, sender_id, int(current_epoch), name, primary, int(config_epoch))
    has_valid_epochs = max(hello.current_epoch, hello.config_epoch) <= EPOCH_MAX
    return hello if has_valid_epochs and sender.has_valid_port and primary.has_valid_port else None


@dataclass(frozen=True, slots=True)
class Report:
    """A server's INFO. The defaults stand for a server that has not reported.

    Attributes:
        ahead: The replicas that have told this restarted primary that they have more.
        upstream: The server that it replicates.
        fork_offset: Where its history left that of its previous replication ID.
        link_down_ms: Negative if it has not been in sync since it started.
        has_guard: Whether it compares itself with its replicas. Redis does not, and its `lineage` is an estimate.
        conflict: A `Conflict` if it does not copy its upstream.
        protects_hellos: Whether only users that may reconfigure it can publish a hello on it.
    """

    text: str = ""
    run_id: str = ""
    role: str = ""
    replicas: tuple[Address, ...] = ()
    ahead: tuple[Address, ...] = ()
    upstream: Address | None = None
    is_link_up: bool = False
    link_down_ms: int = 0
    replid: str = ""
    offset: int = 0
    fork_offset: int = 0
    lineage: Lineage = field(default_factory=Lineage)
    uptime_s: int = 0
    has_guard: bool = False
    conflict: str = ""
    is_loading: bool = False
    is_read_only: bool = False
    priority: int = DEFAULT_PRIORITY
    is_announced: bool = True
    protects_hellos: bool = False

    @property
    def is_primary(self) -> bool:
        return self.role == "master"

    @property
    def inherited_offset(self) -> int:
        """How much of `offset` it has not written itself. A primary got that as a replica, or from its files."""
        return self.fork_offset if self.upstream is None else self.offset


def parse_report(reply: object) -> Report | None:
    """Parse the reply to INFO, or return None if it is an error or malformed."""
    if not isinstance(reply, str):
        return None
    info = dict(_INFO_FIELD.findall(reply))
    try:
        is_replica = info["role"] == "slave"
        offset = int(info["slave_repl_offset" if is_replica else "master_repl_offset"])
        replicas = {Address(each[1], int(each[2])): each[3] for each in map(_INFO_REPLICA.match, info.values()) if each}
        lineage = read_lineage(info)
        # REPLICAOF NO ONE removes the link's fields, but does not make old data any fresher.
        is_unsynced = info.get("repl_has_synced") == "0" and has_cause(lineage.branches[-1:], Cause.MANUAL)
        return Report(
            text=reply,
            run_id=info.get("run_id", ""),
            role=info["role"],
            replicas=tuple(replicas),
            ahead=tuple(address for address, state in replicas.items() if state == AHEAD),
            upstream=Address(info["master_host"], int(info["master_port"])) if is_replica else None,
            is_link_up=info.get("master_link_status") == "up",
            link_down_ms=int(info.get("master_link_down_since_seconds", -1 if is_unsynced else 0)) * 1000,
            replid=info.get("master_replid", ""),
            offset=offset,
            is_read_only=info.get("slave_read_only") == "1",
            fork_offset=max(0, int(info.get("second_repl_offset", 0)) - 1),
            lineage=lineage,
            uptime_s=int(info.get("uptime_in_seconds", 0)),
            has_guard="repl_lineage" in info,
            conflict=info.get("sync_conflict", "").upper(),
            is_loading=info.get("loading") == "1",
            priority=int(info.get("slave_priority", DEFAULT_PRIORITY)),
            is_announced=info.get("replica_announced") != "0",
            protects_hellos=info.get("hello_channel_protected") == "1",
        )
    except KeyError, ValueError:
        return None
