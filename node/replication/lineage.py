"""Where a standalone server's data comes from, and whether a primary has restarted with less than a replica.

Redis remembers one previous replication ID. After two restarts or failovers, that cannot distinguish a replica with
later data from an outdated replica, and neither can offsets. So a copy remembers more IDs, and why each one began.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Mapping
from functools import lru_cache
from itertools import takewhile
from typing import Final, NamedTuple, Self

LINEAGE_AUX: Final = b"pyredis-lineage"
BRANCHES_MAX: Final = 32
ID_PREFIX_LENGTH: Final = 12
RECENT_S: Final = 60
"""Only an operator may undo the writes of a primary that restarted longer ago. No data is given up when this ends."""

_BRANCH: Final = re.compile(r"(\w{1,12})-(\d{1,19})-([sfem])-(\d{1,12})", re.ASCII)


class Cause(enum.StrEnum):
    """How a server has become the primary."""

    START = "s"
    """It has started in that role, so nobody has chosen its data."""
    FAILOVER = "f"
    EMPTY = "e"
    """A failover to a server without keys, which decides nothing about a history that this server never had."""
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
    unix_s: int

    @classmethod
    def of(cls, replid: str, offset: int = 0, cause: Cause = Cause.FAILOVER, unix_s: int = 0) -> Self:
        return cls(replid[:ID_PREFIX_LENGTH], offset, cause, unix_s)

    def is_recent(self, unix_s: int) -> bool:
        return abs(unix_s - self.unix_s) < RECENT_S


Branches = tuple[Branch, ...]
"""The oldest comes first."""


@lru_cache(maxsize=1)  # Every write to the AOF asks for it.
def encode_branches(branches: Branches) -> bytes:
    return "/".join("-".join(map(str, branch)) for branch in branches).encode()


def parse_branches(text: bytes) -> Branches:
    """Return the branches, or none if the text is malformed."""
    found = [_BRANCH.fullmatch(each) for each in text.decode("latin-1").split("/", BRANCHES_MAX - 1)]
    branches = tuple(Branch(each[1], int(each[2]), Cause(each[3]), int(each[4])) for each in found if each)
    return branches if len(branches) == len(found) else ()


class Lineage(NamedTuple):
    """The history of a copy, which ends at `offset`."""

    branches: Branches = ()
    offset: int = 0

    @property
    def restarts(self) -> Branches:
        """The branches since a primary was last chosen."""
        return tuple(takewhile(lambda branch: branch.cause is Cause.START, reversed(self.branches)))[::-1]

    @property
    def unchosen(self) -> Branches:
        """The branches since a primary with keys was last chosen."""
        return tuple(takewhile(lambda each: each.cause in (Cause.START, Cause.EMPTY), reversed(self.branches)))[::-1]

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
    replid, started_s = info.get("master_replid", ""), read_unix_s(info) - int(info.get("uptime_in_seconds", 0))
    if (fork := int(info.get("second_repl_offset", -1)) - 1) > 0:
        return Lineage((Branch.of(info["master_replid2"]), Branch.of(replid, fork, cause, started_s)), offset)
    has_freed_backlog = info.get("repl_backlog_active") == "0"  # That changes the ID, but loses nothing.
    return Lineage((Branch.of(replid, offset if has_freed_backlog else 0, Cause.START, started_s),), offset)


def read_unix_s(info: Mapping[str, str]) -> int:
    return int(info.get("server_time_usec", 0)) // 1_000_000


def _find_lossy_restart(primary: Lineage, replica: Lineage, *, is_stray: bool) -> Branch | None:
    """Return the restart at which a primary lacked data that a replica has, unless a primary has been chosen since.

    `is_stray` means that Sentinel has decided against the replica's own branches.
    """
    # 1. A and B return empty. 2. Redis's Sentinel promotes B. 3. C returns with the data, and must not copy B.
    if not (restarts := primary.restarts if primary.is_related(replica) else primary.unchosen):
        return None
    (kept, since), (reached, own) = primary.split(replica), replica.split(primary)
    if not since:
        return None
    restart = since[0] if since[0] in restarts else restarts[0]
    # 1. A saves. 2. The group goes on from another copy. 3. A returns as a primary with that file.
    chosen_s = max((each.unix_s for each in since if each.cause is not Cause.START), default=-1)
    continued_s = max((each.unix_s for each in own if each.cause is not Cause.MANUAL and not is_stray), default=-1)
    if not primary.is_related(replica):
        return restart if replica.offset > restart.offset or continued_s > max(chosen_s, since[0].unix_s) else None
    if replica.offset > reached and continued_s > chosen_s:
        return restart
    has_more = reached > kept or (reached == kept < replica.offset and not is_stray)
    # 1. B is promoted by hand, while A leads. 2. Both restart in old roles, with A as B's replica. B is not chosen.
    is_chosen = find_failover_s(since) >= 0 or (is_stray and chosen_s >= 0)
    return restart if has_more and not is_chosen else None


def find_failover_s(branches: Branches) -> int:
    """Return the Unix time of the last failover, or -1. Nothing else orders two failovers from the same history."""
    return max((each.unix_s for each in branches if each.cause in (Cause.FAILOVER, Cause.EMPTY)), default=-1)


def find_conflict(primary: Lineage, replica: Lineage, unix_s: int, *, is_stray: bool) -> Conflict | None:
    """Return why a replica must not copy a primary that has taken writes until `unix_s`, or None if it may."""
    if (restart := _find_lossy_restart(primary, replica, is_stray=is_stray)) is None:
        return None
    # 1. A restarts without its last second, while B is down. 2. B returns a week later. It must not replace A.
    is_replaceable = restart.is_recent(unix_s) and replica.find_shared_offset(primary) >= restart.offset
    return Conflict.BEHIND if is_replaceable else Conflict.DIVERGED
