"""The rule that chooses among the copies of a shard. Elections, restarts and the operator's tools all call `choose`."""

from collections.abc import Sequence
from dataclasses import dataclass

from ..model.member import DEFAULT_PRIORITY
from ..model.position import NO_DATA, Position


@dataclass(frozen=True, slots=True)
class Copy:
    """One node's copy of a shard's data.

    Attributes:
        position: None if the node has not reported it.
        can_lead: Whether the node is up and may become the primary.
        is_intact: Whether it is known to have every write that the durability mode promises to keep.
        is_required: Whether it may have such writes. Only an intact copy can be chosen without comparing it.
        is_expected: Whether its report is on the way, and worth waiting for even if there is an intact copy.
        is_healthy: False if the node cannot write to its disk, or has failed to apply a command.
        priority: Its `replica-priority`. Lower values are preferred.
    """

    node_id: str
    position: Position | None
    can_lead: bool = True
    is_intact: bool = False
    is_required: bool = False
    is_expected: bool = False
    is_healthy: bool = True
    is_primary: bool = False
    priority: int = DEFAULT_PRIORITY

    def is_better_than(self, other: Copy) -> bool:
        """Return whether this copy has later data than `other`, or the same data and better health."""
        return (self.position or NO_DATA, self.is_healthy) > (other.position or NO_DATA, other.is_healthy)


@dataclass(frozen=True, slots=True)
class Choice:
    """The result of `choose`.

    Attributes:
        candidates: The copies that are safe to lead from, the best first.
        awaited: If there are none, the copies that have yet to report, or that have later data but cannot lead.
    """

    candidates: list[Copy]
    awaited: list[Copy]

    @property
    def winner(self) -> Copy | None:
        return self.candidates[0] if self.candidates else None


def choose(copies: Sequence[Copy]) -> Choice:
    """Return the copies that may lead the shard, or else those to wait for.

    The winner overwrites all other copies, so the winner must have every write that the durability mode promises to
    keep. An intact copy is known to have those writes, and may lead. Any other copy may lead only if every required
    copy has reported, and no required copy has a higher position.

    Among the copies that may lead, the highest position wins. Ties go to a healthy copy, then to the current primary,
    then by priority and node ID.
    """
    if expected := [copy for copy in copies if copy.is_expected and copy.position is None]:
        return Choice([], expected)
    ranked = sorted((copy for copy in copies if copy.can_lead and copy.position is not None), key=_rank)
    if candidates := [copy for copy in ranked if copy.is_intact or not _may_be_ahead(copies, copy.position)]:
        return Choice(candidates, [])
    return Choice([], _may_be_ahead(copies, ranked[0].position if ranked else None))


def _may_be_ahead(copies: Sequence[Copy], position: Position | None) -> list[Copy]:
    required = [copy for copy in copies if copy.is_required]
    return [copy for copy in required if copy.position is None or position is None or copy.position > position]


def _rank(copy: Copy) -> tuple[int, int, int, bool, bool, int, str]:
    config_epoch, epoch, offset = copy.position or NO_DATA
    return -config_epoch, -epoch, -offset, not copy.is_healthy, not copy.is_primary, copy.priority, copy.node_id
