"""Turn AOFs into snapshots of the data at some time, by replaying them on a node that serves no clients."""

import re
import shutil
import tempfile
from collections import deque
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from datetime import UTC, datetime
from itertools import combinations
from pathlib import Path
from typing import IO, NamedTuple

from pyredis_cluster.gossip.model import nodes_conf
from pyredis_cluster.gossip.model.errors import CorruptedConfig, NewerConfig
from pyredis_cluster.node.cluster.catalog import store
from pyredis_cluster.node.config.config import ConfigFileError
from pyredis_cluster.node.persistence.aof import inventory
from pyredis_cluster.node.persistence.aof.directory import PART_SUFFIX
from pyredis_cluster.node.persistence.aof.manifest import Manifest, ManifestError
from pyredis_cluster.node.persistence.aof.writer import BEHIND_MARK, UNTIMED_MARK
from pyredis_cluster.node.persistence.rdb.writer import CLUSTER_ID_AUX, CLUSTER_NAME_AUX, write_snapshot
from pyredis_cluster.node.protocol.errors import CommandError
from pyredis_cluster.node.server.data_node import DataNode
from pyredis_cluster.node.storage.codecs.errors import LoadError
from pyredis_cluster.node.storage.keyspace import metadata
from pyredis_cluster.node.storage.keyspace.slots import key_slot

from .._util.terminal import counted
from ..admin.losses import Loss, Risk, require_allowed
from ..admin.topology import NodeView, parse_cluster_nodes
from ..backup.offline import DATABASES, ReadOnlyAof, open_node
from ..backup.records import DATABASES_MAX, DatabaseMap, Snapshot
from ..errors import OperatorError

FLUSHES_SHOWN = 5
_TIMESTAMP = re.compile(rb"#TS:(\d{1,11})")


def format_time(unix_s: int) -> str:
    return datetime.fromtimestamp(unix_s, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


class Cutoff:
    """Selects an AOF's commands up to the end of the second `until_s`, or up to a flush within that second.

    Attributes:
        first_s: The earliest time to which the AOF can be replayed, or None if it records no times.
        last_s: The last time that it records.
        flushes: A description of each of the latest FLUSHALL and FLUSHDB commands.
        is_behind: Whether the AOF may have lacked writes of its shard at the cutoff, or at any later time.
        is_untimed: Whether the cutoff falls among writes that were logged without timestamps.
    """

    def __init__(self, until_s: int | None) -> None:
        self.first_s: int | None = None
        self.last_s = 0
        self.flushes: deque[str] = deque(maxlen=FLUSHES_SHOWN)
        self._until_s = until_s
        self._is_reached = self.is_behind = self.is_untimed = False
        self._has_untimed_commands = False
        self._transaction: list[list[bytes]] | None = None

    def select(self, entries: list[list[bytes]]) -> list[list[bytes]]:
        """Return the commands to apply. A transaction that does not end before the cutoff is emptied."""
        selected = []
        for args in entries:
            name = args[0].upper()
            if name.startswith(b"#"):
                if found := _TIMESTAMP.fullmatch(name):
                    self._advance(int(found[1]))
                self.is_behind |= name == BEHIND_MARK
                self.is_untimed |= name == UNTIMED_MARK and not self._is_reached
            elif name == b"MULTI":
                self._transaction = []
                selected.append(args)
            elif name == b"EXEC":
                selected += [args] if self._is_reached else [*(self._transaction or ()), args]
                self._transaction = None
            else:
                self._observe(name)
                # A flush journals the deletion of the indexes before itself.
                if not self._is_reached and not (self.last_s == self._until_s and _only_deletes_metadata(args)):
                    (selected if self._transaction is None else self._transaction).append(args)
        return selected

    def add_base(self, taken_s: int) -> None:
        """Take the time of the base snapshot into account, once all commands have been seen."""
        if not self._has_untimed_commands:
            self.first_s, self.last_s = taken_s, max(self.last_s, taken_s)

    def _advance(self, unix_s: int) -> None:
        self.first_s, self.last_s = self.first_s or unix_s, max(self.last_s, unix_s)
        self._is_reached |= self._until_s is not None and unix_s > self._until_s
        self.is_behind &= self._is_reached
        self.is_untimed &= self._is_reached

    def _observe(self, name: bytes) -> None:
        if self.first_s is None:
            self._has_untimed_commands |= name != b"SELECT"  # A replica starts each file with that.
        elif name in (b"FLUSHALL", b"FLUSHDB"):
            self.flushes.append(f"{name.decode()} at {format_time(self.last_s)}")
            self._is_reached |= self.last_s == self._until_s

    def describe(self) -> str:
        if self.first_s is None:
            return "has no timestamps, because aof-timestamp-enabled was off"
        return ", ".join([f"reaches from {format_time(self.first_s)} to {format_time(self.last_s)}", *self.flushes])


def _only_deletes_metadata(args: list[bytes]) -> bool:
    if args[:2] != [b"METADATA", b"UPDATE"]:
        return False
    return all(value is None for changed in metadata.decode_changes(args[-1]).values() for value in changed.values())


class _Shard(NamedTuple):
    """What an AOF held at the cutoff. `shard_id` is "" if unknown, and `slots` has each key's database and slot."""

    path: Path
    cutoff: Cutoff
    torn_bytes: int
    shard_id: str
    config_epoch: int
    slots: set[tuple[int, int]]
    views: list[NodeView]
    state: nodes_conf.SavedState


def replay_aofs(
    paths: Sequence[Path],
    until_s: int | None,
    modules: Sequence[str],
    databases: DatabaseMap,
    stack: ExitStack,
    report: Callable[[str], None],
    *,
    allowed: Collection[Risk] = (),
) -> list[Snapshot]:
    """Return a temporary snapshot for each shard's AOF, and report the times that each one covers.

    Args:
        paths: Each is a node's directory, an AOF's directory or manifest, or an AOF in a single file.

    Raises:
        OperatorError: If an AOF cannot be loaded, `until_s` is out of reach, or two of the AOFs overlap.
        LossRefused: If the directory of a shard is missing, or may lack writes from before `until_s`.
    """
    shards, snapshots = [], []
    for path in paths:
        cutoff, file = Cutoff(until_s), stack.enter_context(tempfile.TemporaryFile())  # noqa: SIM115
        try:
            with open_node(modules, min(max(DATABASES, 1 + max(databases.pairs, default=0)), DATABASES_MAX)) as node:
                shards.append(_replay(path, cutoff, node, file))
        except (CommandError, ConfigFileError, LoadError, ManifestError, OSError) as error:
            raise OperatorError(f"cannot load the AOF {'in' if path.is_dir() else 'file'} {path}: {error}") from error
        report(f"{path} {cutoff.describe()}")
        if torn_bytes := shards[-1].torn_bytes:
            report(f"{path} ends with an incomplete write of {counted(torn_bytes, 'byte')}, which is left out")
        snapshots.append(Snapshot(str(path), file, databases))
    if until_s is not None:
        _check_reach(shards, until_s)
    for first, second in combinations(shards, 2):
        _reject_overlap(first, second)
    require_allowed(_find_missing_shards(shards, until_s), allowed)
    if until_s is not None:
        require_allowed(_find_outdated_copies(shards, until_s), allowed)
    return snapshots


def _find_outdated_copies(shards: Sequence[_Shard], until_s: int) -> Iterator[Loss]:
    """Find the AOFs that could give keys other values than they had at that time.

    One node's files cannot show when another took over. So an AOF counts as complete only if its node has been the
    primary, with the AOF on, from that time until now.
    """
    records = [record for shard in shards for record in shard.state.records.values()]
    for shard in shards:
        members = [each for each in records if each.shard_id == shard.shard_id]
        primary_id = max(members, key=lambda each: each.config_epoch).id if members else shard.state.my_id
        if shard.cutoff.is_behind or primary_id != shard.state.my_id:
            yield Loss(
                Risk.DATA,
                f"{shard.path} may lack writes from before {format_time(until_s)}, because its node has not been "
                "a primary with an AOF ever since. If its shard has failed over since then, no AOF is certain to be "
                "complete, and `events` shows which node was the primary at that time",
                "Name the primary's directory",
            )
        elif shard.cutoff.last_s < until_s:
            yield Loss(
                Risk.DATA,
                f"{shard.path} ends before {format_time(until_s)}, so it may be an outdated copy",
                "If its shard has only been idle, write any key to that shard, and copy the directory again",
            )
        if shard.cutoff.is_untimed:
            yield Loss(
                Risk.DATA,
                f"{shard.path} has no timestamps around {format_time(until_s)}, so later writes could be replayed",
                "Choose a time at which aof-timestamp-enabled was on",
            )
        if shard.cutoff.first_s == until_s:
            yield Loss(
                Risk.DATA,
                f"{shard.path} was rewritten at {format_time(until_s)}, so it cannot undo a flush of that second",
                "Choose a later time, or restore a backup",
            )


def _find_missing_shards(shards: Sequence[_Shard], until_s: int | None) -> Iterator[Loss]:
    """Compare the shards with their nodes.conf files, because an AOF does not record which other shards exist."""
    owners: dict[int, str] = {}
    covered: set[int] = set()
    named_ids: set[str] = set()
    former_ids: set[str] = set()
    for shard in shards:
        views = shard.views
        named_ids.update(view.node_id for view in views if "myself" in view.flags)
        if shard.shard_id and not views:
            problem = f"{shard.path} is from a cluster, but has no nodes.conf to show whether a shard is missing"
            yield Loss(Risk.DATA, problem, "Copy the node's whole directory")
        primary_id = next((view.primary_id or view.node_id for view in views if "myself" in view.flags), None)
        for view in views:
            owners |= dict.fromkeys(view.slots, str(view.address or view.node_id))
            if view.node_id == primary_id:
                covered.update(view.slots)
                if until_s is not None and view.config_epoch > shard.config_epoch:  # Taking slots raises that epoch.
                    former_ids.update(each.node_id for each in shard.state.removals)
    if missing := owners.keys() - covered:
        names = ", ".join(sorted({owners[slot] for slot in missing}))
        problem = f"no directory has the {counted(len(missing), 'slot')} of {names}, so keys would be missing"
        yield Loss(Risk.DATA, problem, "Name one directory for each shard")
    if names := ", ".join(sorted(node_id[:8] for node_id in former_ids - named_ids)):
        problem = f"slots have changed owners since that time, so removed nodes ({names}) may have had some keys"
        yield Loss(Risk.DATA, problem, "If a shard was removed since, add a copy of its directory from before that")


def _find_node_directory(path: Path) -> Path:
    directory = path if path.is_dir() else path.parent
    return directory.resolve().parent if any(directory.glob("*.manifest")) else directory


def _read_identity(directory: Path, base_aux: Mapping[bytes, bytes]) -> dict[bytes, bytes]:
    """Prefer the catalog beside an AOF, because the AOF's base may be older than the cluster."""
    with suppress(OSError, ValueError):
        (path,) = directory.glob(f"*{store.SUFFIX}")
        return store.read_saved(path).catalog.identity_aux()
    return {field: base_aux.get(field, b"") for field in (CLUSTER_ID_AUX, CLUSTER_NAME_AUX)}


def _read_saved_nodes(directory: Path) -> tuple[list[NodeView], nodes_conf.SavedState]:
    """Return the members in the nodes.conf of a node's directory, if there is exactly one, and its whole state.

    The state is empty for a file of Redis.
    """
    empty = nodes_conf.SavedState("", {})
    found = []
    for path in directory.glob("*.conf"):  # `cluster-config-file` is often nodes-PORT.conf.
        with suppress(OSError, ValueError, OperatorError, CorruptedConfig, NewerConfig):
            text = path.read_text()
            if views := parse_cluster_nodes(text.rpartition("\nvars ")[0]):
                found.append((views, nodes_conf.load(text) if " versions " in text else empty))
    return found[0] if len(found) == 1 else ([], empty)


def _check_reach(shards: Sequence[_Shard], until_s: int) -> None:
    if until_s == 0:
        raise OperatorError("--until 0 only shows the times. Nothing was written. Repeat with a time in these ranges.")
    for shard in shards:
        if shard.cutoff.first_s is None or until_s < shard.cutoff.first_s:
            raise OperatorError(
                f"{shard.path} does not reach back to {format_time(until_s)}. Nothing was written. "
                "Choose a later time, try another node of its shard, or restore a backup."
            )
    last_s = max(shard.cutoff.last_s for shard in shards)
    if until_s > last_s:
        raise OperatorError(
            f"{format_time(until_s)} is after the last recorded time, {format_time(last_s)}. Nothing was written. "
            "Omit --until to import every write."
        )


def _reject_overlap(first: _Shard, second: _Shard) -> None:
    """Raise OperatorError if one AOF may have outdated keys of the other. An AOF does not record who owns a slot."""
    names = f"{first.path} and {second.path}"
    if first.shard_id and first.shard_id == second.shard_id:
        raise OperatorError(f"{names} are of the same shard. Nothing was written. Name only its primary at that time.")
    if common := first.slots & second.slots:
        raise OperatorError(
            f"{names} both have keys in slot {min(common)[1]}. Nothing was written. Name one directory per shard, "
            "and a time at which no slot was being migrated."
        )


def _replay(path: Path, cutoff: Cutoff, node: DataNode, output: IO[bytes]) -> _Shard:
    """Load an AOF up to the cutoff, and write the result as an RDB file."""
    node.config.reads_newer_rdb = True
    directory = _find_node_directory(path)
    with _copy_files(_find_aof(path)) as copy:
        files = ReadOnlyAof(node, copy)
        load = files.create_load(cutoff.select)
        for _ in load.steps():
            pass
        if re.fullmatch(rb"\d{1,11}", taken_s := load.aux.get(b"ctime", b"")):
            cutoff.add_base(int(taken_s))
        keyspace, functions = node.keyspace, node.scripting.functions.codes
        aux = metadata.to_aux(keyspace) | _read_identity(directory, load.aux)
        output.writelines(write_snapshot(keyspace, aux=aux, functions=functions))
        slots = {(each.index, key_slot(key)) for each in filter(len, keyspace.databases) for key in each.keys()}  # noqa: SIM118
        epoch = node.journal.epoch
        saved_nodes = _read_saved_nodes(directory)
        return _Shard(path, cutoff, files.torn_bytes, epoch.shard_id, epoch.numbers[0], slots, *saved_nodes)


def _find_aof(path: Path) -> Path:
    """Return the manifest, or the single file, of the AOF that the user has named."""
    if not path.is_dir():
        part = re.fullmatch(rf"(.*){PART_SUFFIX}", path.name)
        if part and path.suffix != ".manifest" and path.with_name(f"{part[1]}.manifest").exists():
            raise OperatorError(f"{path} is only a part of an AOF. Name its directory instead.")
        return path
    found = [*path.glob("*.manifest")] or [*path.glob("*/*.manifest")] or [*path.glob("appendonly.aof")]
    if len(found) != 1:
        raise OperatorError(
            f"{path} has {len(found)} AOF manifests instead of one. "
            "Name the directory of a node with `appendonly yes`. For a backup, name its RDB files."
        )
    return found[0]


@contextmanager
def _copy_files(manifest: Path) -> Iterator[Path]:
    """Yield the manifest of a copy of an AOF, whose node may still be running. A single file is its own manifest."""
    with tempfile.TemporaryDirectory() as copy:
        if manifest.suffix != ".manifest":
            yield Path(shutil.copy(manifest, copy))
            return
        for path in filter(Path.exists, map(manifest.with_suffix, inventory.SUFFIXES)):
            shutil.copy(path, copy)
        files = Manifest.parse(Path(shutil.copy(manifest, copy)).read_bytes()).files
        if not files:
            raise ManifestError("its manifest names no files")
        for entry in files:
            shutil.copyfile(manifest.with_name(entry.name), Path(copy, entry.name))
        yield Path(copy, manifest.name)
