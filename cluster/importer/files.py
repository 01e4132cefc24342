"""Open the files that `import` and `diff` accept, as snapshots."""

import glob
import json
from collections.abc import Callable, Collection, Sequence
from contextlib import ExitStack
from pathlib import Path

from pyredis_cluster.gossip.model.slots import SLOT_COUNT
from pyredis_cluster.node.persistence.latest import read_aux

from .._util.terminal import counted
from ..admin.losses import Loss, Risk, require_allowed
from ..backup.records import DatabaseMap, Snapshot
from ..errors import OperatorError

CLI_BACKUP_INDEX = "nodes.json"
"""The file that lists the nodes in a directory from `redis-cli --cluster backup`."""


def is_aof(path: Path) -> bool:
    """Return whether a path is an AOF or a node's directory, rather than an RDB file or a backup of redis-cli."""
    if path.is_dir():
        return not (path / CLI_BACKUP_INDEX).exists()
    try:
        with path.open("rb") as file:
            starts_with_command = file.read(1) in (b"*", b"#")
        return (
            starts_with_command or path.suffix in (".aof", ".manifest") or read_aux(path).get(b"aof-preamble") == b"1"
        )
    except OSError as error:
        raise OperatorError(f"cannot read {path}: {error.strerror}") from error


def open_files(
    paths: Sequence[Path],
    databases: DatabaseMap,
    stack: ExitStack,
    report: Callable[[str], None],
    *,
    until_s: int | None = None,
    modules: Sequence[str] = (),
    allowed: Collection[Risk] = (),
) -> list[Snapshot]:
    """Return a snapshot for each shard. Several paths must all be AOFs. Raises OperatorError and LossRefused."""
    if is_aof(paths[0]):
        from .aof import replay_aofs  # It loads the whole server, which other commands do not need.

        return replay_aofs(paths, until_s, modules, databases, stack, report, allowed=allowed)
    (path,) = paths
    try:
        files = _list_cli_backup(path, allowed) if path.is_dir() else [path]
        return [Snapshot(str(each), stack.enter_context(each.open("rb")), databases) for each in files]
    except OSError as error:
        raise OperatorError(f"cannot read {error.filename}: {error.strerror}") from error


def _list_cli_backup(directory: Path, allowed: Collection[Risk]) -> list[Path]:
    """Return the primaries' files. The directory may also have those of an earlier backup."""
    index = directory / CLI_BACKUP_INDEX
    files: list[Path] = []
    missing_slots = SLOT_COUNT
    try:
        for node in json.loads(index.read_bytes()):
            name = glob.escape(f"-node-{node['host']}-{node['port']}-{node['name']}.rdb")
            if node["replicate"] is None and (file := next(directory.glob(f"*{name}"), None)):
                files.append(file)
                missing_slots -= node["slots_count"]
    except (KeyError, TypeError, ValueError) as error:
        raise OperatorError(f"{index} is damaged, or is not from `redis-cli --cluster backup`: {error!r}") from None
    if not files:
        raise OperatorError(f"{directory} has no RDB file of any primary in {CLI_BACKUP_INDEX}.")
    if missing_slots > 0:
        problem = f"{directory} has no RDB file for {counted(missing_slots, 'slot')}, so keys would be missing"
        require_allowed([Loss(Risk.DATA, problem, "Take the backup again")], allowed)
    return files
