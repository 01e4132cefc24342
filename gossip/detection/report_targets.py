"""Who gets failure reports: all members of a small cluster, in a large one whom the death concerns, and a few more."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ..model.member import Node

if TYPE_CHECKING:
    from ..core import ClusterCore

REPORT_ALL_MAX = 16
"""Up to so many other members, reports go to all of them, and one in doubt is probed by all."""
COLLECTORS = 4
"""In a larger cluster reports go to the subject's replicas, whom they concern, and to so many of its successors
by id that are not suspects themselves. They count; a repetition finds others where these have died.
"""


def collectors(core: ClusterCore, subject: Node) -> list[Node]:
    """collectors(core, subject) -> the members to which this one reports that `subject` fails, or is back."""
    myself = core.myself
    if len(core.nodes) - 2 <= REPORT_ALL_MAX:
        return [node for node in core.member_index.members() if node is not myself and node is not subject]
    found = [node for node in core.member_index.replicas_of(subject.id) if node is not myself]
    wanted = len(found) + COLLECTORS
    for node in core.member_index.successors(subject.id):
        if not (node.failed or node.suspected or node is myself or node.primary_id == subject.id):
            found.append(node)
            if len(found) == wanted:
                break
    return found
