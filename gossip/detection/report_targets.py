"""Choose the recipients of failure reports."""

from ..model.member import ClusterNode
from ..model.view import ClusterView

COLLECTORS = 4
"""In a large cluster, reports go to the subject's replicas and to this many healthy members that follow it by ID."""


def collectors(view: ClusterView, subject: ClusterNode) -> list[ClusterNode]:
    """Return the members that count failure reports about `subject`."""
    myself = view.myself
    if not view.is_large():
        return [node for node in view.member_index.members() if node is not myself and node is not subject]
    found = [node for node in view.member_index.replicas_of(subject.id) if node is not myself]
    wanted = len(found) + COLLECTORS
    for node in view.member_index.successors(subject.id):
        if not (node.failed or node.suspected or node is myself or node.primary_id == subject.id):
            found.append(node)
            if len(found) == wanted:
                break
    return found
