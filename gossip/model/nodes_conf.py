"""Render CLUSTER NODES, and render and parse nodes.conf, in Redis's format.

State that Redis's format has no field for goes into the `vars` line, where Redis skips unknown variables: `versions`,
`witnesses`, `learners`, the record fields in `_FIELDS_IN_VARS`, `offers` (see `slot_handoff`), `durability`,
`inSyncSets` and `promises` (see `state.registry`), `removals` (see `Removal`), `catalogVote`, `cededEpoch`
(`Voter.saved_offer_epoch`), `successorVotes` (see `SuccessorVotes`) and `wholeDatabases` (the epoch and bitmap of
unsharded databases).
`minProtocol` is the file's version: the oldest protocol version that may start from this node's files.
The last one, `checksum`, is the CRC-32 of everything before it.
"""

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from functools import lru_cache, partial
from typing import Any, NamedTuple
from zlib import crc32

from . import slot_set
from .errors import CorruptedConfig, Dropped, NewerConfig
from .member import (
    LEARNER,
    NEVER,
    NO_CATALOG,
    NOFAILOVER,
    WITNESS,
    CatalogStamp,
    ClusterNode,
    NodeRecord,
    Removal,
    SavedLine,
)
from .nodes_conf_migration import upgrade_var
from .position import parse_position
from .protocol import PROTOCOL_VERSION, PROTOCOL_VERSION_MIN
from .slot_map import SlotMap
from .slots import SLOT_COUNT
from .sync_set import SyncSet, unpack_sync_set
from .view import ClusterView

BUS_PORT_OFFSET = 10_000
_CHECKSUM = " checksum "
_CHECKSUM_REMAINS = re.compile(r" [0-9a-f]{8}$|[^ -~]")
_MIN_PROTOCOL = re.compile(r" minProtocol (\d{1,9})\b")
_FLAGS_IN_VARS = {"witnesses": WITNESS, "learners": LEARNER}
_FIELDS_IN_VARS: dict[str, tuple[str, Callable[[str], Any]]] = {
    "zones": ("zone", str),
    "promotions": ("promotion_epoch", int),
    "finalPositions": ("final_position", parse_position),
    "shrinkPositions": ("shrink_position", parse_position),
    "claimAges": ("claim_age", int),
    "generations": ("generation", int),
}
"""The record field that each variable lists by node ID, and its parser."""
_DEFAULTS = NodeRecord("")
RANGES_CACHED_MAX = 64
"""How many rendered slot sets are cached. They change far less often than the rest of a line."""


class CatalogVote(NamedTuple):
    """A node's part in the agreement on the catalog.

    Attributes:
        promised_epoch: The epoch below which it votes for no proposal.
        member_changes: The joins and removals since it last caught up.
        stamp: The version and the proposal that it has accepted. The catalog's file has their contents.
    """

    promised_epoch: int = 0
    member_changes: int = 0
    stamp: CatalogStamp = NO_CATALOG


def describe(view: ClusterView, node: ClusterNode, wall: Callable[[float], int], *, is_suspect: bool, tls: bool) -> str:
    """Return one line of CLUSTER NODES, without a newline.

    `wall` converts the core's timestamps to Unix milliseconds, and `tls` selects the TLS client port.
    """
    record = node.record
    port = record.client_port(tls)
    address = f"{record.ip}:{port}@{record.bus_port}{record.hostname and f',{record.hostname}'}"
    is_own = node is view.myself
    state = "fail" if node.failed else "fail?" if is_suspect and not is_own else ""
    flags = _flags(record, is_own, state, no_address=not record.ip and not node.source[0])
    flags += ",witness" * node.is_witness + ",learner" * node.is_learner
    ping_ms = wall(node.ping_sent_ms) if node.ping_sent_ms != NEVER else 0
    pong_ms = wall(node.contact_at_ms) if node.contact_at_ms != NEVER else 0
    link = "connected" if is_own or is_connected(node) else "disconnected"
    primary = view.nodes.get(node.primary_id) if node.primary_id else None
    epoch = node.config_epoch if primary is None else primary.config_epoch
    prefix = f"{node.id} {address} {flags} {node.primary_id or '-'} {ping_ms} {pong_ms}"
    moves = _moves_text(view.slot_map, node.owned, is_saved=False) if is_own else ""
    return f"{prefix} {epoch} {link}{_ranges_text(node.owned)}{moves}"


def _flags(record: NodeRecord, is_own: bool, state: str, *, no_address: bool) -> str:
    """Render the flags in Redis's order."""
    names = ["myself"] if is_own else []
    names.append("slave" if record.primary_id else "master")
    if state:
        names.append(state)
    if no_address and not is_own:
        names.append("noaddr")
    if record.flags & NOFAILOVER:
        names.append("nofailover")
    return ",".join(names)


@lru_cache(maxsize=RANGES_CACHED_MAX)
def _ranges_text(slots: int) -> str:
    return "".join(f" {first}" if first == last else f" {first}-{last}" for first, last in slot_set.ranges(slots))


def _moves_text(slot_map: SlotMap, owned: int, *, is_saved: bool) -> str:
    """Render the marks of CLUSTER SETSLOT for the line of this node, which owns the slots `owned`."""
    migrating = {slot: target for slot, target in slot_map.migrating.items() if owned >> slot & 1}
    importing = slot_map.importing
    if not is_saved:
        migrating |= slot_map.leaving
        # `redis-cli --cluster fix` never closes a slot that its owner shows as importing.
        importing = importing | {slot: source for slot, source in slot_map.arriving.items() if not owned >> slot & 1}
    return "".join(
        f" [{slot}->-{migrating[slot].id}]" if slot in migrating else f" [{slot}-<-{importing[slot].id}]"
        for slot in sorted({**migrating, **importing})
    )


def is_connected(node: ClusterNode) -> bool:
    """Return the equivalent of Redis's link state: whether `node` has answered and not refused or failed since."""
    return not node.failed and node.refused_at_ms == NEVER and node.contact_at_ms != NEVER


def snapshot(view: ClusterView, optional_vars: str) -> Callable[[], str]:
    """Capture the current state, and return a function that renders it as nodes.conf."""
    owned = view.slot_map.owned_without_hints(view.nodes.values())  # A saved hint would be loaded as a claim.
    lines = [_saved_line(view, node, slots) for node, slots in owned.items()]
    moves = _moves_text(view.slot_map, owned[view.myself], is_saved=True)
    return partial(_render, lines, moves, view.current_epoch, view.last_vote_epoch, optional_vars)


def render_optional_vars(
    *,
    offers: list[tuple[str, str, int]],
    durability: tuple[int, bool] | None,
    sync_sets: list[SyncSet],
    promises: dict[str, int],
    offered_epoch: int,
    successor_votes: list[tuple[str, str, int]],
    unsharded_databases: tuple[int, int] | None,
    removals: list[Removal],
    catalog_vote: CatalogVote,
    has_aof: bool,
) -> str:
    """Render the end of the `vars` line. The arguments are fields of `SavedState`."""
    promised_epoch, member_changes, stamp = catalog_vote
    text = f" catalogVote {promised_epoch}:{member_changes}:" + ":".join(map(str, stamp))
    for name, grants in ("offers", offers), ("successorVotes", successor_votes):
        if grants:
            text += f" {name} " + ",".join(f"{source}:{target}:{epoch}" for source, target, epoch in grants)
    if durability is not None:
        text += f" durability {durability[0]}:{'sync' if durability[1] else 'async'}"
    if sync_sets:
        text += " inSyncSets " + ",".join(sync_set.pack().hex() for sync_set in sync_sets)
    if promises:
        text += " promises " + ",".join(f"{shard}:{promised}" for shard, promised in promises.items())
    if offered_epoch:
        text += f" cededEpoch {offered_epoch}"
    if unsharded_databases is not None:
        text += f" wholeDatabases {unsharded_databases[0]}:{unsharded_databases[1]:x}"
    if removals:
        text += " removals " + ",".join(":".join(map(str, entry)) for entry in removals)
    return text + " hasAof 1" * has_aof


def initial_text(records: Iterable[NodeRecord], my_id: str, *, is_sync: bool = False) -> str:
    """Return the nodes.conf with which a node starts as a member of a new cluster."""
    lines = [SavedLine(record, record.id == my_id, False, record.slots) for record in records]
    return _render(lines, "", max(line.record.config_epoch for line in lines), 0, " durability 1:sync" * is_sync)


def _render(lines: list[SavedLine], moves: str, current_epoch: int, last_vote_epoch: int, optional_vars: str) -> str:
    epochs = {line.record.id: line.record.config_epoch for line in lines}
    text = ""
    for line in lines:
        before, after = line.text = line.text or _line_text(line)
        epoch = epochs.get(line.record.primary_id, line.record.config_epoch)
        text += f"{before} {epoch} {after}{moves if line.is_own else ''}\n"
    versions = ",".join(f"{line.record.id}:{line.record.version}" for line in lines)
    text += f"vars currentEpoch {current_epoch} lastVoteEpoch {last_vote_epoch} versions {versions}"
    text += f" minProtocol {PROTOCOL_VERSION_MIN}"
    for name, flag in _FLAGS_IN_VARS.items():
        ids = ",".join(line.record.id for line in lines if line.record.flags & flag)
        if ids:
            text += f" {name} {ids}"
    records = [line.record for line in lines]
    for name, (attribute, _) in _FIELDS_IN_VARS.items():
        if marked := [record for record in records if getattr(record, attribute) != getattr(_DEFAULTS, attribute)]:
            text += f" {name} " + ",".join(f"{record.id}:{getattr(record, attribute)}" for record in marked)
    return _append_checksum(text + optional_vars)


def _append_checksum(text: str) -> str:
    return f"{text}{_CHECKSUM}{crc32(text.encode()):08x}\n"


def _saved_line(view: ClusterView, node: ClusterNode, owned: int) -> SavedLine:
    line = node.saved_line
    if line is None or line.record is not node.record or line.failed != node.failed or line.owned != owned:
        node.saved_line = line = SavedLine(node.record, node is view.myself, node.failed, owned)
    return line


def _line_text(line: SavedLine) -> tuple[str, str]:
    """Return the parts of a line before and after its epoch. Ping and pong times are saved as 0."""
    record = line.record
    address = f"{record.ip}:{record.port}@{record.bus_port},{record.hostname}"
    if record.tls_port:
        address += f",tls-port={record.tls_port}"
    if record.human_nodename:
        address += f",nodename={record.human_nodename}"
    flags = _flags(record, line.is_own, "fail" if line.failed else "", no_address=not record.ip)
    link = "disconnected" if line.failed else "connected"
    prefix = f"{record.id} {address},shard-id={record.shard_id} {flags} {record.primary_id or '-'} 0 0"
    return prefix, link + _ranges_text(line.owned)


@dataclass(slots=True)
class SavedState:
    """The parsed contents of nodes.conf. `records` includes this node's own, under `my_id`."""

    my_id: str
    records: dict[str, NodeRecord]
    failed: set[str] = field(default_factory=set)
    flags: dict[str, int] = field(default_factory=dict)
    """The record flags from the `vars` line, by node ID."""
    migrating: dict[int, str] = field(default_factory=dict)
    importing: dict[int, str] = field(default_factory=dict)
    current_epoch: int = 0
    last_vote_epoch: int = 0
    offered_epoch: int = 0
    successor_votes: list[tuple[str, str, int]] = field(default_factory=list)
    offers: list[tuple[str, str, int]] = field(default_factory=list)
    durability: tuple[int, bool] | None = None
    """The epoch of the mode and whether it is sync, or None if the file has none."""
    sync_sets: list[SyncSet] = field(default_factory=list)
    promises: dict[str, int] = field(default_factory=dict)
    unsharded_databases: tuple[int, int] | None = None
    """The epoch and the bitmap, or None if the file has none."""
    removals: list[Removal] = field(default_factory=list)
    catalog_vote: CatalogVote = field(default_factory=CatalogVote)
    has_aof: bool = False
    is_unversioned: bool = False
    """Whether a release before 0.3.0 has written the file, so that the data files may lack an epoch."""


def load(text: str) -> SavedState:
    """Parse nodes.conf.

    Raises:
        CorruptedConfig: If a line or the checksum is invalid, or the final `vars` line with the last vote is missing.
        NewerConfig: If the file needs a later release.
    """
    lines = text.splitlines()
    if not text.endswith("\n") or not lines[-1].startswith("vars "):
        raise CorruptedConfig(lines[-1][:200] if lines else "")
    if _CHECKSUM in text and text != _append_checksum(text.rpartition(_CHECKSUM)[0]):
        raise CorruptedConfig("wrong checksum")
    needed = _MIN_PROTOCOL.search(lines[-1])
    if needed and int(needed[1]) > PROTOCOL_VERSION:
        raise NewerConfig(
            f"This node's files need cluster protocol version {needed[1]}, but this release has {PROTOCOL_VERSION}. "
            "Use the release that wrote them, and roll back by one release at a time."
        )
    state = SavedState("", {}, is_unversioned=not needed and " versions " in lines[-1])
    versions: Mapping[str, int] = {}
    for line in lines:
        words = line.split()
        if not words:
            continue
        try:
            if words[0].lower() == "vars":
                versions = _read_vars(words, state)
            else:
                _read_node(words, state)
        except (ValueError, IndexError, Dropped) as error:
            raise CorruptedConfig(line) from error
    if not state.my_id:
        raise CorruptedConfig(text[:200])
    for node_id, record in state.records.items():
        version = versions.get(node_id, 0) + (node_id == state.my_id)  # This node announces a new version.
        flags = record.flags | state.flags.get(node_id, 0)
        state.records[node_id] = replace(record, version=version, flags=flags)
        state.current_epoch = max(state.current_epoch, record.config_epoch)
    return state


def _read_vars(words: list[str], state: SavedState) -> dict[str, int]:
    versions: dict[str, int] = {}
    if len(words) % 2 == 0:
        raise ValueError("an odd number of words was expected")
    for name, value in map(upgrade_var, words[1::2], words[2::2]):
        if name.lower() == "currentepoch":
            state.current_epoch = int(value)
        elif name.lower() == "lastvoteepoch":
            state.last_vote_epoch = int(value)
        elif name.lower() == "cededepoch":
            state.offered_epoch = int(value)
        elif name.lower() == "offers":
            state.offers = _read_grants(value)
        elif name.lower() == "successorvotes":
            state.successor_votes = _read_grants(value)
        elif name.lower() == "durability":
            epoch, mode = value.split(":")
            state.durability = int(epoch), bool(("async", "sync").index(mode))
        elif name.lower() == "insyncsets":
            state.sync_sets = [unpack_sync_set(bytes.fromhex(entry)) for entry in value.split(",")]
        elif name.lower() == "promises":
            state.promises = _read_numbers(value)
        elif name.lower() == "wholedatabases":
            epoch, _, databases = value.partition(":")
            state.unsharded_databases = int(epoch), int(databases, 16)
        elif name.lower() == "removals":
            state.removals = [_read_removal(entry) for entry in value.split(",")]
        elif name.lower() == "catalogvote":
            state.catalog_vote = _read_catalog_vote(value)
        elif name.lower() == "hasaof":
            state.has_aof = bool(int(value))
        elif name.lower() in _FLAGS_IN_VARS:
            for node_id in map(_node_id, value.split(",")):
                state.flags[node_id] = state.flags.get(node_id, 0) | _FLAGS_IN_VARS[name.lower()]
        elif name in _FIELDS_IN_VARS:
            attribute, parse = _FIELDS_IN_VARS[name]
            for entry in value.split(","):
                node_id, _, text = entry.partition(":")
                if node_id in state.records:
                    state.records[node_id] = replace(state.records[node_id], **{attribute: parse(text)})
        elif name.lower() == "versions":
            versions = _read_numbers(value)
        elif words[-2] != _CHECKSUM.strip() and _CHECKSUM_REMAINS.search(f"{name} {value}"):
            raise ValueError("the checksum itself is damaged")
    return versions


def _read_grants(text: str) -> list[tuple[str, str, int]]:
    return [(source, target, int(epoch)) for source, target, epoch in (entry.split(":") for entry in text.split(","))]


def _read_numbers(text: str) -> dict[str, int]:
    return {subject: int(number) for subject, number in (entry.split(":") for entry in text.split(","))}


def _read_catalog_vote(text: str) -> CatalogVote:
    promised, changes, origin, removals, version, change_id, proposal_epoch = map(int, text.split(":"))
    return CatalogVote(promised, changes, CatalogStamp(origin, removals, version, change_id, proposal_epoch))


def _read_removal(text: str) -> Removal:
    version, node_id, author_id, author_version, void_from = text.split(":")
    return Removal(int(version), _node_id(node_id), _node_id(author_id), int(author_version), int(void_from))


def _read_node(words: list[str], state: SavedState) -> None:
    if len(words) < 8:
        raise ValueError("a node has at least eight fields")
    node_id = _node_id(words[0])
    where, *rest = words[1].split(",")
    host, _, ports = where.rpartition(":")
    port, _, bus_port = ports.partition("@")
    aux = dict(entry.split("=", 1) for entry in rest[1:])
    flags = set(words[2].split(","))
    unknown = flags - {
        "myself",
        "master",
        "slave",
        "fail?",
        "fail",
        "handshake",
        "noaddr",
        "nofailover",
        "noflags",
    }
    if unknown or set(aux) - {"shard-id", "nodename", "tcp-port", "tls-port"}:
        raise ValueError("unknown flag or field")
    if "myself" in flags:
        if state.my_id:
            raise ValueError("more than one node has the myself flag")
        state.my_id = node_id
    if "fail" in flags:
        state.failed.add(node_id)
    primary_id = "" if words[3] == "-" else _node_id(words[3])
    state.records[node_id] = NodeRecord(
        id=node_id,
        ip=host,
        port=int(aux.get("tcp-port", port)),
        tls_port=int(port if "tcp-port" in aux else aux.get("tls-port", 0)),
        bus_port=int(bus_port) if bus_port else int(port) + BUS_PORT_OFFSET,
        hostname=rest[0] if rest else "",
        human_nodename=aux.get("nodename", ""),
        shard_id=_node_id(aux["shard-id"]) if "shard-id" in aux else node_id,
        primary_id=primary_id,
        config_epoch=0 if primary_id else int(words[6]),
        slots=_read_slots(words[8:], state),
        flags=NOFAILOVER if "nofailover" in flags else 0,
    )


def _read_slots(words: Iterable[str], state: SavedState) -> int:
    mask = 0
    for word in words:
        if word.startswith("["):
            slot, arrow, other = word.strip("[]").partition("->-")
            moves = state.migrating
            if not arrow:
                slot, arrow, other = word.strip("[]").partition("-<-")
                moves = state.importing
            moves[_slot(slot)] = _node_id(other)
            continue
        first, dash, last = word.partition("-")
        mask |= slot_set.range_mask(_slot(first), _slot(last if dash else first))
    return mask


def _slot(text: str) -> int:
    slot = int(text)
    if not 0 <= slot < SLOT_COUNT:
        raise ValueError("slot out of range")
    return slot


def _node_id(text: str) -> str:
    if len(text) != 40 or not set(text) <= set("0123456789abcdef"):
        raise ValueError("not a node id")
    return text
