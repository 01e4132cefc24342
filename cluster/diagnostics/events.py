"""Read the nodes' event logs and merge them into one timeline, ordered by the nodes' own clocks."""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace

from pyredis_cluster.node.host import log_texts

from ..admin.connections import AdminConnection
from ..admin.topology import Topology
from .bus_status import FailoverStatus, parse_failover

SAME_EVENT_MS = 1_000
"""Nodes that log the same text within this time have seen the same event."""

_NODE_ID = re.compile(r"\b([0-9a-f]{40})\b( \(\))?")
_UNPRINTABLE = re.compile(r"[\x00-\x1f\x7f-\x9f]")


@dataclass(frozen=True, slots=True)
class Event:
    """Something that `nodes` logged, first at the Unix time `at_ms`. `kind` is notice, warning or failover."""

    at_ms: float
    kind: str
    text: str
    nodes: tuple[str, ...]
    failover: FailoverStatus | None = None


def read_events(connection: AdminConnection, after_id: int = 0) -> tuple[list[Event], int]:
    """Return a node's events after an ID, and the ID to continue from."""
    rows = connection.call("CLUSTER", "EVENTS", after_id)
    address = str(connection.address)
    events = []
    for _, unix_us, kind, data in rows:
        text = _UNPRINTABLE.sub("?", data.decode(errors="replace"))
        failover = parse_failover(address, text) if kind == b"failover" else None
        events.append(Event(unix_us / 1000, kind.decode(), text, (address,), failover))
    return events, rows[-1][0] if rows else after_id


def merge_events(events: Iterable[Event], topology: Topology) -> list[Event]:
    """Sort events by time, combine those that several nodes logged, and replace node IDs with addresses."""
    names = {node_id: str(node.view.address or node_id) for node_id, node in topology.unreachable.items()}
    names |= {node_id: str(member.address) for node_id, member in topology.members.items()}
    merged: list[Event] = []
    positions: dict[object, int] = {}
    for event in sorted(events, key=lambda event: event.at_ms):
        key = (event.nodes, event.failover.epoch) if event.failover else event.text
        earlier = merged[positions[key]] if key in positions else None
        if earlier and event.failover:  # It is logged again with the time of the first write.
            merged[positions[key]] = replace(event, at_ms=earlier.at_ms)
        elif earlier and event.at_ms - earlier.at_ms < SAME_EVENT_MS and event.nodes[0] not in earlier.nodes:
            merged[positions[key]] = replace(earlier, nodes=earlier.nodes + event.nodes)
        elif earlier and event.text.startswith(log_texts.CATALOG_CHANGED):
            # The event names its version. A node may catch up much later.
            merged[positions[key]] = replace(earlier, nodes=(*dict.fromkeys(earlier.nodes + event.nodes),))
        else:
            positions[key] = len(merged)
            merged.append(event)
    return [replace(event, text=_describe(event, names)) for event in merged]


def _describe(event: Event, names: Mapping[str, str]) -> str:
    text = event.text
    if failover := event.failover:
        text = (
            f"{failover.kind.capitalize()} failover: {failover.address} replaced {failover.replaced_id} "
            f"in epoch {failover.epoch} with {failover.votes} votes"
        )
    return _NODE_ID.sub(lambda found: names.get(found[1], found[1][:8]), text)
