"""Check a node's directory, an RDB file, an AOF or a backup offline, and plan the repair of what is damaged."""

import os
import re
import shutil
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

from pyredis_cluster.gossip.model import nodes_conf
from pyredis_cluster.gossip.model.errors import CorruptedConfig, NewerConfig
from pyredis_cluster.gossip.model.position import Position
from pyredis_cluster.node.cluster.catalog import store
from pyredis_cluster.node.cluster.nodes_file import DAMAGE_REMEDY
from pyredis_cluster.node.config.config import ConfigFileError
from pyredis_cluster.node.host.files import sync_path, write_atomically
from pyredis_cluster.node.persistence.aof import inventory
from pyredis_cluster.node.persistence.aof.directory import PART_SUFFIX
from pyredis_cluster.node.persistence.aof.manifest import BASE, FileEntry
from pyredis_cluster.node.persistence.latest import DataFiles
from pyredis_cluster.node.persistence.lock import FileInUseError, FileLock
from pyredis_cluster.node.persistence.rdb.load import FileLoad
from pyredis_cluster.node.server.data_node import DataNode
from pyredis_cluster.node.storage.codecs.errors import DamageError, LoadError, RdbFormatError

from .._util.terminal import counted
from ..errors import OperatorError
from .create import read_manifest
from .offline import ReadOnlyAof, open_node
from .restore import check_files
from .storage import is_backup

_AOF_PART = re.compile(rf"(.*){PART_SUFFIX}")
_UNUSED = re.compile(r"(set-aside|before-repair|moved-keys)-.*|temp-(\d+[-.].*|rewriteaof-.*|.*\.incr)|.*\.lock")
"""The names of what no node loads."""
_HEAD_BYTES = 256


@dataclass(frozen=True)
class Repair:
    """Changes that let a node load its files: new sizes, new contents, and files to remove."""

    loss: str
    sizes: Mapping[Path, int] = field(default_factory=dict)
    contents: Mapping[Path, bytes] = field(default_factory=dict)
    removed: Sequence[Path] = ()
    is_lossless: bool = False


@dataclass(frozen=True)
class Finding:
    """The state of one RDB file, AOF, catalog or nodes.conf. `damage` describes the first, or is ""."""

    path: Path
    summary: str
    damage: str = ""
    repair: Repair | None = None


def inspect_path(path: Path, modules: Sequence[str] = ()) -> Iterator[Finding]:
    """Load each file into memory in turn. Raise OperatorError if one cannot be read for another reason than damage."""
    if is_backup(path):
        yield from _inspect_backup(path, modules)
        return
    if not (files := _list_files(path) if path.is_dir() else [path]):
        raise OperatorError(f"{path} has no RDB file, AOF or nodes.conf. Name the directory of one node or backup.")
    snapshots: list[Path] = []
    for each in files:  # The manifests come last.
        finding = _inspect_file(each, modules, snapshots)
        if not finding.damage and _identify(each) == ".rdb" and Path(f"{each}.lock").exists():  # A node uses it.
            snapshots.append(each)
        yield finding


def _list_files(directory: Path) -> list[Path]:
    paths = [each for each in sorted(directory.iterdir()) if not _UNUSED.fullmatch(each.name)]
    paths += [each for parent in paths for each in parent.glob("*") if not _UNUSED.fullmatch(each.name)]
    aofs = {each: Path(match[1]) for each in paths if (match := _AOF_PART.fullmatch(str(each)))}
    names = {name for part, name in aofs.items() if ".base" not in part.suffixes[-2:]}  # A base is usable by itself.
    others = [each for each in paths if each.parent == directory and aofs.get(each, each) not in names]
    return [*filter(_identify, filter(Path.is_file, others)), *sorted(Path(f"{name}.manifest") for name in names)]


def _identify(path: Path) -> str:
    """Return the usual suffix for this kind of file, or "" if it is not a node's.

    A node's files can have any names, and damage can hit their first bytes. So this uses the content, then the lock
    that a node leaves beside a file, and then the name.
    """
    head, lock = b"", Path(f"{path}.lock")
    with suppress(OSError), path.open("rb") as file:
        head = file.read(_HEAD_BYTES)
    if re.match(rb"(REDIS|VALKEY)\d{3}", head) or b"\xfa\x0aredis-bits" in head:
        return ".aof" if path.suffix == ".aof" else ".rdb"
    if re.match(rb"[0-9a-f]{40} \S*:\d+@", head):
        return ".conf"
    if re.match(rb"#(TS|CRC):|\*\d+\r\n\$", head):
        return ".aof"
    if lock.is_file() and path.suffix not in (".manifest", ".aof"):
        return ".conf" if lock.stat().st_size or path.suffix == ".conf" else ".rdb"  # See `NodesFile`.
    return path.suffix if path.match("nodes*.conf") or path.suffix in (".rdb", ".aof", store.SUFFIX) else ""


def _inspect_backup(directory: Path, modules: Sequence[str]) -> Iterator[Finding]:
    manifest = read_manifest(directory)
    for shard in filter(None, (*manifest.shards, manifest.catalog)):
        path = directory / shard.file
        try:
            check_files(directory, [shard])
        except OperatorError as error:
            yield Finding(path, "unusable", str(error))
        else:
            yield Finding(path, "users and settings") if shard is manifest.catalog else _inspect_file(path, modules)


def _inspect_file(path: Path, modules: Sequence[str], snapshots: Sequence[Path] = ()) -> Finding:
    kind = _identify(path) or path.suffix
    try:
        if kind == ".conf":
            return _inspect_nodes_conf(path)
        if kind == store.SUFFIX:
            return _inspect_catalog(path)
        with open_node(modules) as node:
            return _inspect_aof(node, path, snapshots) if kind in (".manifest", ".aof") else _inspect_rdb(node, path)
    except (ConfigFileError, LoadError, NewerConfig, OSError) as error:
        raise OperatorError(f"cannot inspect {path}: {error}") from error


def _inspect_nodes_conf(path: Path) -> Finding:
    try:
        state = nodes_conf.load(path.read_bytes().decode(errors="replace"))
    except CorruptedConfig as error:
        remedy = DAMAGE_REMEDY
        return Finding(path, "unusable", f"{path} is damaged: {str(error)!r}. {remedy}")
    return Finding(path, f"node {state.my_id} of {len(state.records)}, epoch {state.current_epoch}")


def _inspect_catalog(path: Path) -> Finding:
    try:
        return Finding(path, f"catalog version {store.read_saved(path).catalog.stamp.version}")
    except store.LaterCatalogError as error:
        raise OperatorError(str(error)) from None
    except ValueError as error:
        return Finding(path, "unusable", f"{path} is damaged: {error}. {store.DAMAGE_REMEDY}")


def _inspect_rdb(node: DataNode, path: Path) -> Finding:
    load = FileLoad(path, node.keyspace, node.config, expired_before_ms=None)
    try:
        load.run()
    except RdbFormatError as error:
        if not isinstance(load.explain(error, ""), DamageError):
            raise LoadError(str(error)) from None
        repair = Repair("all of its keys, because one checksum covers them all", removed=[path])
        return Finding(path, "unusable", f"{path} is damaged: {error}", repair)
    node.journal.load_aux(load.aux)
    return Finding(path, _summarize(node, load.aux))


def _inspect_aof(node: DataNode, path: Path, snapshots: Sequence[Path]) -> Finding:
    files = ReadOnlyAof(node, path)
    load = files.create_load()
    try:
        for _ in load.steps():
            pass
    except DamageError as error:
        summary = f"{_summarize(node, load.aux)} before the damage" if load.bytes_loaded else "unusable"
        repair = _plan_repair(files, Path(error.path), error.offset)
        if repair and repair.sizes and all(map(Path.exists, repair.sizes)):
            repair = _account_for_snapshots(repair, files, snapshots)
        return Finding(path, summary, str(error), repair)
    if not files.torn_bytes:
        return Finding(path, _summarize(node, load.aux))
    last = [*filter(files.size, files.manifest.files)][-1]
    summary = f"{_summarize(node, load.aux)}, and a torn tail of {counted(files.torn_bytes, 'byte')} that a node trims"
    return Finding(path, summary, "", _plan_repair(files, Path(files.path(last)), files.size(last) - files.torn_bytes))


def _summarize(node: DataNode, aux: Mapping[bytes, bytes]) -> str:
    offset = aux.get(b"repl-offset", b"")
    _, *position = node.journal.epoch.position(int(offset) if offset.isdigit() and aux.get(b"repl-id") else 0)
    return f"{counted(sum(map(len, node.keyspace.databases)), 'key')} at position {Position(*position)}"


def _plan_repair(files: ReadOnlyAof, damaged: Path, offset: int) -> Repair | None:
    if damaged == files.manifest_path:
        text = inventory.read(damaged).manifest.text() or _guess_manifest(files)
        return Repair("nothing but the manifest", contents={damaged: text}) if text else None
    paths = [Path(files.path(entry)) for entry in files.manifest.files]
    if not damaged.exists() and inventory.read(files.manifest_path).manifest.files not in ((), files.manifest.files):
        return _plan_repair(files, Path(files.manifest_path), 0)  # The name may be what is damaged.
    later = paths[paths.index(damaged) :]
    lost_bytes = sum(each.stat().st_size for each in later if each.exists()) - offset
    is_total = later == paths and not offset
    loss = (
        "all of its keys" if is_total else f"every write after offset {offset} of {damaged.name} that no RDB file has"
    )
    sizes = dict.fromkeys(reversed(later), 0) | {damaged: offset}  # An interrupted repair must leave the damage.
    return Repair(
        f"{loss} ({counted(lost_bytes, 'byte')})" if lost_bytes else loss,
        sizes,
        removed=[Path(files.manifest_path.with_suffix(suffix)) for suffix in inventory.SUFFIXES],
    )


def _account_for_snapshots(repair: Repair, files: ReadOnlyAof, snapshots: Sequence[Path]) -> Repair:
    """Correct the loss of a repair if one of the intact `snapshots` has writes that the repair cuts off."""
    sizes = {Path(files.path(entry)): files.size(entry) for entry in reversed(files.manifest.files)}
    # Every file is listed, so that it is backdated. In a copied directory, all seem newer than the snapshot.
    kept = {**sizes, **repair.sizes}
    for snapshot in snapshots:
        both = DataFiles(files, snapshot)
        files.id = both.read_id()
        if (saved_bytes := both.count_saved_bytes()) <= sum(kept.values()):
            continue
        if lost_bytes := sum(sizes.values()) - saved_bytes:
            loss = f"only the writes after {snapshot.name} was saved ({counted(lost_bytes, 'byte')})"
            return replace(repair, loss=loss, sizes=kept)
        loss = f"nothing, because {snapshot.name} has every write of this AOF"
        return replace(repair, loss=loss, sizes=kept, is_lossless=True)
    return repair


def _guess_manifest(files: ReadOnlyAof) -> bytes:
    """List the files by their names. Return b"" if an unfinished rewrite makes that ambiguous."""
    matches = (re.fullmatch(r".*\.(\d+)\.([bi])\w+\.\w+", path.name) for path in files.list_paths())
    found = sorted((match[2], int(match[1]), match[0]) for match in matches if match)
    has_one_base = [kind for kind, _, _ in found].count(BASE) == 1
    return b"".join(FileEntry(name, number, kind).line() for kind, number, name in found) if has_one_base else b""


def apply_repair(path: Path, repair: Repair) -> Path:
    """Repair the file or AOF at `path`, and return the directory with the originals. Raises OperatorError."""
    lock = FileLock("")
    try:
        name = match[1] if (match := _AOF_PART.fullmatch(str(path))) else path
        if path.suffix != ".manifest" and Path(f"{name}.manifest").exists():
            raise OperatorError(f"{path} is a part of an AOF. Name its directory instead.")
        lock.acquire(path)
        originals = Path(tempfile.mkdtemp(prefix="before-repair-", dir=path.parent))
        for each in filter(Path.exists, [*repair.sizes, *repair.contents, *repair.removed]):
            sync_path(Path(shutil.copy2(each, originals)))
        sync_path(originals)
        sync_path(path.parent)
        for each, size in repair.sizes.items():
            each.touch()
            os.truncate(each, size)
            os.utime(each, (0, 0))  # A node prefers a later snapshot, unless the AOF seems to have been cut after it.
            sync_path(each)
        for each, content in repair.contents.items():
            write_atomically(each, [content])
        for each in repair.removed:
            each.unlink(missing_ok=True)
        sync_path(path.parent)
    except FileInUseError:
        raise OperatorError(f"{path} is in use. Stop its node first.") from None
    except OSError as error:
        raise OperatorError(f"cannot repair {path}: {error}") from error
    finally:
        lock.release()
    return originals
