"""Render a cluster's status, layout and problems for a terminal."""

from collections.abc import Iterable, Iterator, Sequence
from datetime import datetime

from pyredis_cluster.gossip.model.slots import SLOT_COUNT
from rich.console import Group, RenderableType
from rich.table import Table
from rich.text import Text

from .._util.terminal import counted
from ..admin.plan import ShardLayout
from .bus_status import BusStatus, FailoverStatus
from .check import FindingGroup
from .events import Event
from .status import ClusterStatus, NodeStatus, ShardStatus

MAP_ROWS = 4
MAP_COLUMNS = 64
SLOTS_PER_CELL = SLOT_COUNT // (MAP_ROWS * MAP_COLUMNS)
SHARD_COLORS = ("cyan", "green", "magenta", "yellow", "blue", "bright_red", "bright_cyan", "bright_green")
_STATE_STYLES = {"ok": "green", "degraded": "yellow", "fail": "bold red"}
_OWNED, _MIXED, _OPEN, _UNCOVERED = "█", "▒", "◆", "·"
_SHORT_ID_LENGTH = 8
RANGES_SHOWN_MAX = 4
NEAR_LIMIT_PERCENT = 80


def shard_color(index: int) -> str:
    """Return a shard's color in the table and the slot map."""
    return SHARD_COLORS[index % len(SHARD_COLORS)]


def render_status(status: ClusterStatus) -> RenderableType:
    """Render the headline, node table, slot map and diagnostics."""
    style = _STATE_STYLES[status.state]
    reasons = [(f"\n{reason}", style) for reason in status.reasons]
    if status.is_standalone:
        headline = Text.assemble("standalone server ", (status.state, style), *reasons)
        return Group(headline, _server_table(status.shards[0].primary), *_memory_lines(status), *_load_lines(status))
    shard_count = sum(1 for shard in status.shards if shard.ranges and shard.primary.is_responding)
    headline = Text.assemble(
        "cluster ",
        (status.state, style),
        f"   {status.slots_covered} of {SLOT_COUNT} slots served by {counted(shard_count, 'shard')}",
        f"   epoch {status.epoch}",
        f"   durability {status.durability}",
        *reasons,
    )
    table, slot_map = _status_table(status.shards), render_slot_map(status.shards)
    bus = [_bus_text(status.bus)] if status.bus is not None else []
    return Group(headline, table, slot_map, *_sync_lines(status), *bus, *_memory_lines(status), *_load_lines(status))


def _sync_lines(status: ClusterStatus) -> Iterator[Text]:
    """Yield the in-sync replicas and the commit lag of each shard in sync mode."""
    addresses = {node.node_id: node.address for shard in status.shards for node in (shard.primary, *shard.replicas)}
    for shard in status.shards:
        if (sync := shard.sync) is not None:
            others = [each for each in sync.members if each != shard.primary.node_id]
            names = " ".join(addresses.get(each, each[:_SHORT_ID_LENGTH]) for each in others) or "no replica"
            yield Text(
                f"in sync with {shard.primary.address}   {names} (minimum {sync.min_replicas})   "
                f"commit lag {format_bytes(sync.commit_lag_bytes)}, {sync.commit_lag_ms} ms",
                "" if others else "yellow",
            )


def _memory_lines(status: ClusterStatus) -> Iterator[Text]:
    """Yield a line for each node that has a memory limit."""
    for node in (node for shard in status.shards for node in (shard.primary, *shard.replicas)):
        if (use := node.memory_use) is not None:
            percent = 100 * use.used_bytes // use.limit_bytes
            text = f"memory   {node.address} is at {percent} % of its {use.limit} of {format_bytes(use.limit_bytes)}"
            yield Text(text, "yellow" if percent >= NEAR_LIMIT_PERCENT else "")


def _load_lines(status: ClusterStatus) -> Iterator[Text]:
    """Yield lines for the hottest keys and slots, and for nodes with slow log entries."""
    if status.hot_keys:
        keys = ", ".join(f"{hot.key} on {hot.address} ({hot.cpu_us_per_s / 1000:,.2f} ms/s)" for hot in status.hot_keys)
        yield Text(f"hottest keys   {keys}")
    if status.hot_slots:
        slots = ", ".join(f"{hot.slot} on {hot.address} ({hot.cpu_us / 1000:,.1f} ms)" for hot in status.hot_slots)
        yield Text(f"hottest slots   {slots}")
    if status.slow_commands:
        nodes = ", ".join(f"{address} ({entries})" for address, entries in status.slow_commands.items())
        yield Text(f"slow commands   {nodes}: see SLOWLOG GET")


def _bus_text(bus: BusStatus) -> Text:
    """Render one line of bus statistics, and one each for dropped messages, the last failover and port conflicts."""
    trip = "-" if bus.rtt_p99_ms is None else f"{bus.rtt_p99_ms:.1f} ms"
    text = Text(
        f"bus   round trip p99 {trip}   {bus.suspicions} suspicions, {bus.suspicions_refuted} refuted   "
        f"{bus.failures} times marked as failed   {bus.promotions} failovers"
    )
    # "unproved" drops are normal: replay protection drops a node's messages until it has answered a challenge.
    if reasons := ", ".join(f"{count} {reason}" for reason, count in bus.dropped.items() if reason != "unproved"):
        text.append(f"\ndropped   {reasons}")
    failover = bus.last_failover
    if failover is not None:
        at, stages = _format_time(failover.at_ms), _format_stages(failover)
        text.append(
            f"\nlast failover   {failover.kind}, {failover.address} for {failover.replaced_id[:_SHORT_ID_LENGTH]}, "
            f"epoch {failover.epoch}, {at}, ms: {stages}"
        )
    for address in bus.ports_retrying:
        text.append(f"\nbus port of {address} is in use: the node cannot accept TCP bus connections yet", "bold red")
    return text


def _server_table(node: NodeStatus) -> Table:
    names = ("address", "role", "state", "keys", "ops/s", "clients", "memory")
    table = Table(*names, box=None, pad_edge=False, header_style="dim")
    counts = map(format_count, (node.keys, node.ops_per_s, node.clients))
    table.add_row(Text(node.address), node.role, node.state, *counts, format_bytes(node.memory_bytes))
    return table


def _status_table(shards: Sequence[ShardStatus]) -> Table:
    table = Table(box=None, pad_edge=False, header_style="dim")
    for name in ("node", "id", "role", "state"):
        table.add_column(name, no_wrap=True)
    table.add_column("slots", max_width=36)
    for name in ("keys", "memory", "ops/s", "offset", "lag"):
        table.add_column(name, justify="right", no_wrap=True)
    for index, shard in enumerate(shards):
        table.add_row(*_node_cells(shard.primary, _slots_text(shard), shard_color(index)))
        for replica in shard.replicas:
            table.add_row(*_node_cells(replica, "", shard_color(index)))
    return table


def _node_cells(node: NodeStatus, slots: str, color: str) -> list[str | Text]:
    marker = "└" if node.role == "replica" else _OWNED
    state_style = "green" if node.state == "ok" else "bold red"
    return [
        Text.assemble((f"{marker} ", color), node.address),
        node.node_id[:_SHORT_ID_LENGTH],
        node.role,
        Text(node.state, state_style),
        slots,
        format_count(node.keys),
        format_bytes(node.memory_bytes),
        format_count(node.ops_per_s),
        format_count(node.replication_offset),
        format_bytes(node.lag_bytes),
    ]


def _slots_text(shard: ShardStatus) -> str:
    ranges = [f"{first}-{last}" if last > first else str(first) for first, last in shard.ranges]
    shown = " ".join(ranges[:RANGES_SHOWN_MAX])
    if len(ranges) > RANGES_SHOWN_MAX:
        shown += f" +{len(ranges) - RANGES_SHOWN_MAX} more"
    open_count = len(shard.migrating) + len(shard.importing)
    moving = f", {open_count} open" if open_count else ""
    return f"{shown} ({shard.slot_count}{moving})" if shard.ranges else f"none{moving}"


def render_slot_map(shards: Sequence[ShardStatus]) -> Text:
    """Render all slots as a grid of cells with a legend.

    A cell has the color of the shard that owns most of its slots. The slots of an unreachable primary are uncovered.
    """
    owner_of: list[int | None] = [None] * SLOT_COUNT
    for index, shard in enumerate(shards):
        for first, last in shard.ranges if shard.primary.is_responding else ():
            owner_of[first : last + 1] = [index] * (last - first + 1)
    open_slots = {slot for shard in shards for slot in (*shard.migrating, *shard.importing)}
    text = Text("\n")
    for row in range(MAP_ROWS):
        start = row * MAP_COLUMNS * SLOTS_PER_CELL
        text.append(f"{start:>6} ", "dim")
        for column in range(MAP_COLUMNS):
            low = start + column * SLOTS_PER_CELL
            cell = range(low, low + SLOTS_PER_CELL)
            text.append(*_map_cell([owner_of[slot] for slot in cell], not open_slots.isdisjoint(cell)))
        text.append("\n")
    legend = (
        f"{_OWNED} = {SLOTS_PER_CELL} slots",
        f"{_MIXED} several shards",
        f"{_OPEN} open",
        f"{_UNCOVERED} uncovered",
    )
    return text.append(" " * 7 + "   ".join(legend), "dim")


def _map_cell(owners: Sequence[int | None], has_open_slot: bool) -> tuple[str, str]:
    majority = max(set(owners), key=owners.count)
    color = "bold red" if majority is None else shard_color(majority)
    if has_open_slot:
        return _OPEN, color
    if None in owners:
        return _UNCOVERED, "bold red"
    return (_MIXED if len(set(owners)) > 1 else _OWNED), color


def render_layout(shards: Iterable[ShardLayout]) -> Table:
    """Render the shards of a new cluster."""
    table = Table(box=None, pad_edge=False, header_style="dim")
    table.add_column("primary")
    table.add_column("slots")
    table.add_column("replicas")
    for index, shard in enumerate(shards):
        table.add_row(
            Text.assemble((f"{_OWNED} ", shard_color(index)), str(shard.primary)),
            f"{shard.first_slot}-{shard.last_slot} ({shard.last_slot - shard.first_slot + 1})",
            " ".join(map(str, shard.replicas)) or "none",
        )
    return table


def _format_time(unix_ms: float) -> str:
    return datetime.fromtimestamp(unix_ms / 1000).astimezone().isoformat(" ", "milliseconds")


def _format_stages(failover: FailoverStatus) -> str:
    return ", ".join(f"{name.replace('_', ' ')} {at_ms:.1f}" for name, at_ms in failover.stages.items())


def render_event(event: Event) -> Text:
    """Render an event's time, the nodes that logged it and its text on one line."""
    nodes = event.nodes[0] if len(event.nodes) == 1 else f"{len(event.nodes)} nodes"
    text = f"{event.text}. ms: {_format_stages(event.failover)}" if event.failover else event.text
    style = {"warning": "yellow", "failover": "bold"}.get(event.kind, "")
    return Text.assemble((_format_time(event.at_ms), "dim"), (f"  {nodes:<15}  ", "cyan"), (text, style))


def render_findings(groups: list[FindingGroup]) -> Text:
    """Render one line per finding, and one with the name and the remedy of each kind."""
    text = Text()
    if all(group.severity != "problem" for group in groups):
        text.append("ok       ", "green").append(
            "all slots covered, all nodes agree, no open slot, every key on the owner of its slot\n"
        )
    for kind, severity, details, remedy in groups:
        style = {"problem": "bold red", "warning": "yellow"}.get(severity, "dim")
        for detail in details:
            text.append(f"{severity:<9}", style).append(f"{detail}\n")
        if remedy:
            text.append("  remedy ", "cyan").append(remedy).append(f" [{kind}]\n", "dim")
    text.rstrip()
    return text


def format_count(number: int | None) -> str:
    """Format a number with thousands separators, or "-" for None."""
    return "-" if number is None else f"{number:,}"


def format_bytes(number: int | None) -> str:
    """Format a size in binary units as INFO does ("1.5K"), or "-" for None."""
    if number is None:
        return "-"
    size = float(number)
    for unit in ("B", "K", "M", "G"):
        if size < 1024:
            return f"{size:.0f}{unit}" if unit == "B" else f"{size:.1f}{unit}"
        size /= 1024
    return f"{size:.1f}T"
