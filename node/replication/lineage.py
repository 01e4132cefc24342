"""Where a standalone server's data comes from, and whether a primary has restarted with less than a replica.

Redis remembers one previous replication ID. After two restarts or failovers, that cannot distinguish a replica with
later data from an outdated replica, and neither can offsets. So a copy remembers more IDs, and why each one began.
"""

import enum
import re
from collections.abc import Mapping
from functools import lru_cache
from typing import Final, NamedTuple, Self

LINEAGE_AUX: Final = b"pyredis-lineage"
BRANCHES_MAX: Final = 32
ID_PREFIX_LENGTH: Final = 12
UNKNOWN_OFFSET: Final = 1
"""Where a history begins if its server has loaded keys without an offset. No unrelated copy provably has those keys."""
RECENT_S: Final = 60
"""Only an operator may undo the writes of a primary that has been up for longer. Nothing is lost when this ends."""

_BRANCH: Final = re.compile(r"(\w{1,12})-(\d{1,19})-([sfm])", re.ASCII)


class Cause(enum.StrEnum):
    """How a server has become the primary."""

    START = "s"
    """It has started in that role, so nobody has chosen its data."""
    FAILOVER = "f"
    MANUAL = "m"
    """An operator has run REPLICAOF NO ONE."""


class Conflict(enum.StrEnum):
    """Why a replica keeps its data. The values are error codes, and in lower case those of `sync_conflict` in INFO."""

    BEHIND = "BEHIND"
    """The primary has restarted with less data, and Sentinel should replace it."""
    DIVERGED = "DIVERGED"
    """The primary's own data may be worth more than what it has lost, so an operator has to choose."""


class Branch(NamedTuple):
    """The part of a history that was written under one replication ID, from `offset` on."""

    id: str
    offset: int
    cause: Cause

    @classmethod
    def of(cls, replid: str, offset: int = 0, cause: Cause = Cause.FAILOVER) -> Self:
        return cls(replid[:ID_PREFIX_LENGTH], offset, cause)


Branches = tuple[Branch, ...]
"""The oldest comes first."""


@lru_cache(maxsize=1)  # Each write to the AOF asks for the current branches.
def encode_branches(branches: Branches) -> bytes:
    return "/".join("-".join(map(str, branch)) for branch in branches).encode()


def parse_branches(text: bytes) -> Branches:
    """Return the branches, or none if the text is malformed."""
    found = [_BRANCH.fullmatch(each) for each in text.decode("latin-1").split("/", BRANCHES_MAX - 1)]
    branches = tuple(Branch(each[1], int(each[2]), Cause(each[3])) for each in found if each)
    return branches if len(branches) == len(found) else ()


def has_cause(branches: Branches, cause: Cause) -> bool:
    return any(each.cause is cause for each in branches)


class Lineage(NamedTuple):
    """The history of a copy, which ends at `offset`."""

    branches: Branches = ()
    offset: int = 0

    @property
    def has_restarted(self) -> bool:
        """Whether its last branch began with a start, and not with a promotion."""
        return has_cause(self.branches[-1:], Cause.START)

    def includes(self, replid: str, offset: int) -> bool:
        """Return whether it has the writes of a replication ID up to `offset`."""
        other = Lineage((Branch.of(replid),), offset)
        return self.is_related(other) and self.find_shared_offset(other) == offset

    def is_related(self, other: Lineage) -> bool:
        return len(self.split(other)[1]) < len(self.branches)

    def split(self, other: Lineage) -> tuple[int, Branches]:
        """Return how far it has followed the last branch that `other` has too, and its branches after that."""
        ids = {branch.id for branch in other.branches}
        shared = max((count for count, branch in enumerate(self.branches, 1) if branch.id in ids), default=0)
        own = self.branches[shared:]
        return 0 if not shared else own[0].offset if own else self.offset, own

    def find_shared_offset(self, other: Lineage) -> int:
        return min(self.split(other)[0], other.split(self)[0])


def read_lineage(info: Mapping[str, str], cause: Cause = Cause.FAILOVER) -> Lineage:
    """Return the lineage in a server's INFO. Redis shows only two IDs, and not the `cause` of the second.

    Raises:
        KeyError, ValueError: If the fields are missing or malformed.
    """
    offset = int(info["master_repl_offset"])
    if "repl_lineage" in info:
        return Lineage(parse_branches(info["repl_lineage"].encode(errors="replace")), offset)
    replid = info.get("master_replid", "")
    if (fork := int(info.get("second_repl_offset", -1)) - 1) > 0:
        return Lineage((Branch.of(info["master_replid2"], fork), Branch.of(replid, fork, cause)), offset)
    has_freed_backlog = info.get("repl_backlog_active") == "0"  # That changes the ID, but loses nothing.
    loaded = UNKNOWN_OFFSET if int(info.get("rdb_last_load_keys_loaded", 0)) else 0
    return Lineage((Branch.of(replid, max(loaded, offset if has_freed_backlog else 0), Cause.START),), offset)


def find_conflict(primary: Lineage, replica: Lineage, *, uptime_s: int, is_stray: bool = False) -> Conflict | None:
    """Return why a replica must not copy a primary, or None if it may.

    Args:
        uptime_s: How long the primary has been running.
        is_stray: Whether Sentinel has decided against the writes that the replica took as a primary.
    """
    (kept, since), (reached, own) = primary.split(replica), replica.split(primary)
    is_related, shared = primary.is_related(replica), min(kept, reached)
    claimed = replica.offset
    if is_stray and is_related and own:
        # Only the last branch is certainly the stray's. It may have copied the others from the primary.
        # 1. A restarts, and B follows. 2. B is detached. 3. A restarts with the same old file. B must keep A's writes.
        common, inherited = (
            find_conflict(primary, Lineage(replica.branches[:end], min(own[end].offset, claimed)), uptime_s=uptime_s)
            for end in (-len(own), -1)
        )
        return common or (inherited and Conflict.DIVERGED)
    if not since or claimed <= shared or _is_chosen(since[-1], claimed):
        return None
    # Without a common ID, a replica may simply be older than the oldest branch that the primary remembers.
    if _is_dropped_tail(since, own) if is_related else claimed <= since[0].offset:
        return None
    # To replace the primary costs its writes since the restart. It must cost no others, and save more than it costs.
    # 1. A restarts empty, while B is down. 2. B returns a week later with a year of history. It must not replace A.
    loaded = max(each.offset for each in since)
    is_worthwhile = primary.offset <= loaded or (primary.offset < claimed and uptime_s < RECENT_S)
    # 1. B replaces A, and restarts without any loss. 2. A returns, and C copies A's tail. 3. C must not replace B.
    may_be_stray = is_related and (has_cause(own, Cause.MANUAL) or since[0].cause is Cause.FAILOVER)
    return Conflict.BEHIND if shared >= loaded and is_worthwhile and not may_be_stray else Conflict.DIVERGED


def _is_chosen(current: Branch, replica_offset: int) -> bool:
    """Return whether the promotion of a running primary has decided against a replica."""
    # 1. A and B return empty. 2. Sentinel promotes B, while C is down. 3. C returns with the data, and must keep it.
    return current.cause is Cause.MANUAL or (current.cause is Cause.FAILOVER and current.offset >= replica_offset)


def _is_dropped_tail(primary: Branches, replica: Branches) -> bool:
    """Return whether two histories, given from where they part, differ because of a failover and not of a restart."""
    # 1. B is promoted, and saves. 2. C is promoted instead, and later B again. 3. B restarts with that old file.
    return (primary[0].cause is Cause.FAILOVER and not replica) or not has_cause(primary, Cause.START)
