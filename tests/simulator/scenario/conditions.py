"""The conditions of the `expect` command. The first matching pattern in `CONDITIONS` applies."""

import re
from collections.abc import Callable
from typing import TYPE_CHECKING

from pyredis_cluster.gossip.model import slot_set

if TYPE_CHECKING:
    from pyredis_cluster.gossip.core import ClusterCore

    from ..hosts import SimNode
    from .stage import Stage

Condition = Callable[[], bool]


def condition(stage: Stage, sentence: str) -> Condition:
    """Parse a sentence such as "d is primary" into a predicate, or raise ValueError."""
    negated = sentence.startswith("not ")
    for pattern, holds in CONDITIONS:
        found = re.fullmatch(pattern, sentence.removeprefix("not "))
        if found is not None:
            parts = found.groups()
            return lambda: holds(stage, *parts) is not negated
    raise ValueError(f"no such condition: {sentence}")


def slots_of(text: str) -> int:
    """Parse ranges such as "0-99,200" into a slot set."""
    mask = 0
    for span in text.split(","):
        first, _, last = span.partition("-")
        mask |= slot_set.range_mask(int(first), int(last or first))
    return mask


def _cores(stage: Stage, names: str) -> list[ClusterCore]:
    """Return the cores of the named nodes, or of all running ones for "all"."""
    if names == "all":
        return [node.core for node in stage.simulation.nodes if node.running and node.core is not None]
    return [_core(node) for node in stage.nodes(names)]


def _core(node: SimNode) -> ClusterCore:
    if node.core is None:
        raise ValueError("the process is down")
    return node.core


def _is_primary(stage: Stage, names: str) -> bool:
    return all(core.myself.serves_slots for core in _cores(stage, names))


def _is_slotless_primary(stage: Stage, name: str) -> bool:
    myself = _core(stage.node(name)).myself
    return myself.is_primary and not myself.owned


def _is_replica(stage: Stage, names: str, primary: str) -> bool:
    primary_id = stage.node(primary).id
    return all(core.myself.primary_id == primary_id for core in _cores(stage, names))


def _is_failed(stage: Stage, names: str) -> bool:
    return all(any(node.id in core.failed for core in _cores(stage, "all")) for node in stage.nodes(names))


def _takes_writes(stage: Stage, names: str) -> bool:
    return all(node.serves_writes() for node in stage.nodes(names))


def _refuses_writes(stage: Stage, names: str) -> bool:
    return not any(node.serves_writes() for node in stage.nodes(names))


def _knows(stage: Stage, names: str, other: str) -> bool:
    return all(stage.node(other).id in core.nodes for core in _cores(stage, names))


def _does_not_know(stage: Stage, names: str, other: str) -> bool:
    return not any(stage.node(other).id in core.nodes for core in _cores(stage, names))


def _is_voter(stage: Stage, names: str) -> bool:
    """Return whether every running node counts them as voters."""
    return all(node.id in core.view.voter_ids() for core in _cores(stage, "all") for node in stage.nodes(names))


def _agree(stage: Stage, names: str) -> bool:
    return len({core.view.digest for core in _cores(stage, names)}) == 1


def _is_ok(stage: Stage, names: str) -> bool:
    return all(core.health.ok for core in _cores(stage, names))


def _has_writes(stage: Stage, name: str, other: str) -> bool:
    return stage.node(name).offset() >= stage.node(other).offset()


def _lacks_writes(stage: Stage, name: str, other: str) -> bool:
    return stage.node(name).offset() < stage.node(other).offset()


def _owns(stage: Stage, name: str, slots: str) -> bool:
    """Return whether every running node lists it as the owner."""
    node_id = stage.node(name).id
    mask = slots_of(slots)
    return all(node_id in core.nodes and core.nodes[node_id].owned & mask == mask for core in _cores(stage, "all"))


def _serves(stage: Stage, name: str, slots: str) -> bool:
    mask = slots_of(slots)
    return stage.node(name).served & mask == mask


def _dropped(stage: Stage, names: str, reason: str) -> bool:
    return all(core.stats.dropped[reason] > 0 for core in _cores(stage, names))


def _is_in_sync(stage: Stage, names: str) -> bool:
    return all(node.is_in_sync() for node in stage.nodes(names))


def _waits_for(stage: Stage, name: str, others: str) -> bool:
    """Return whether the leader waits for the acknowledgements of exactly these replicas."""
    wanted = [] if others == "no replica" else stage.nodes(others)
    return set(_core(stage.node(name)).leadership.followers.ids()) == {node.id for node in wanted}


def _healthy(stage: Stage) -> bool:
    return stage.simulation.is_healthy()


CONDITIONS: list[tuple[str, Callable[..., bool]]] = [
    (r"cluster is healthy", _healthy),
    (r"(\S+) (?:is|are) primary", _is_primary),
    (r"(\S+) is primary without slots", _is_slotless_primary),
    (r"(\S+) (?:is|are) replicas? of (\S+)", _is_replica),
    (r"(\S+) (?:is|are) FAIL", _is_failed),
    (r"(\S+) (?:is|are) ok", _is_ok),
    (r"(\S+) (?:is|are) voters?", _is_voter),
    (r"(\S+) (?:is|are) in sync", _is_in_sync),
    (r"(\S+) waits for (no replica|\S+)", _waits_for),
    (r"(\S+) agree", _agree),
    (r"(\S+) takes? writes", _takes_writes),
    (r"(\S+) refuses? writes", _refuses_writes),
    (r"(\S+) knows? (\S+)", _knows),
    (r"(\S+) (?:does|do) not know (\S+)", _does_not_know),
    (r"(\S+) has the writes of (\S+)", _has_writes),
    (r"(\S+) lacks writes of (\S+)", _lacks_writes),
    (r"(\S+) owns (\S+)", _owns),
    (r"(\S+) serves (\S+)", _serves),
    (r"(\S+) dropped (\S+) datagrams", _dropped),
]
