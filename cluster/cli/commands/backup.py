"""The `backup` and `restore` commands."""

import os
import re
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path

import click
from rich.progress import BarColumn, DownloadColumn, Progress, TaskID, TextColumn, TransferSpeedColumn

from ..._util.terminal import counted
from ...admin.catalog import change_catalog
from ...admin.losses import Risk
from ...admin.topology import read_topology
from ...backup.create import Manifest, read_manifest, take_backup
from ...backup.restore import ProgressCallback, newest_backup, read_saved_entries
from ...backup.restore import restore as restore_backup
from ...backup.retention import delete_old
from ...backup.s3 import SCHEME, S3Path
from ...backup.storage import Location
from ...errors import OperatorError
from ...local.target import Target
from ..options import Operator, allow_options, with_target
from .config import change_values

_UNITS_S = {"s": 1, "m": 60, "h": 3600, "d": 86400}
_TIME_FORMAT = "%Y-%m-%dT%H%M%S.%fZ"
"""With microseconds, so that jobs that share a directory and start together choose different names."""


def period_value(text: str) -> int:
    """Parse a period such as "90m" into seconds. The units are s, m, h and d."""
    match = re.fullmatch(r"([1-9]\d{0,5})([smhd])", text)
    if match is None:
        raise click.BadParameter("expected a period such as 30m, 1h or 1d")
    return int(match[1]) * _UNITS_S[match[2]]


def location_value(text: str) -> Location:
    """Parse a directory's path or an s3:// URL."""
    if text.startswith(SCHEME):
        return S3Path.from_url(text)
    if "://" in text or os.path.isfile(text):
        raise click.BadParameter("expected a directory or an s3:// URL")
    return Path(text)


@contextmanager
def _bar(operator: Operator, what: str) -> Iterator[tuple[Progress, TaskID]]:
    columns = (TextColumn("{task.description}"), BarColumn(), DownloadColumn(), TransferSpeedColumn())
    with Progress(*columns, console=operator.console) as bar:
        yield bar, bar.add_task(what, total=None)


@click.command(short_help="Write a consistent backup to a directory or to S3.")
@click.argument("path", metavar="DIRECTORY", type=location_value)
@click.option("--every", "period_s", type=period_value, metavar="1h", help="Repeat at this interval until interrupted.")
@click.option("--keep", type=click.IntRange(1), help="With --every, keep only this many backups.")
@click.option("--diskless", is_flag=True, help="Do not use the nodes' disks. Needs repl-diskless-sync.")
@allow_options(Risk.BACKUP)
@with_target
def backup(
    operator: Operator,
    target: Target,
    path: Location,
    period_s: int | None,
    keep: int | None,
    diskless: bool,
    allowed: frozenset[Risk],
) -> None:
    """Write a consistent backup of all shards to DIRECTORY, which may be s3://BUCKET/PREFIX.

    With --every, each backup goes into a subdirectory named after its time.
    """
    if period_s is None:
        if keep is not None:
            raise click.UsageError("--keep requires --every")
        _back_up(operator, target, path, diskless=diskless)
        return
    due = time.monotonic()
    while True:
        try:
            if target.local is not None:
                target.local.reload()  # Its nodes may have been restarted.
            own = _back_up(operator, target, path / datetime.now(UTC).strftime(_TIME_FORMAT), diskless=diskless)
            if keep is not None:
                delete_old(path, keep, allowed, own=own)
        except OperatorError as error:
            operator.console.print(f"{datetime.now(UTC):%F %T} {error}", style="red", markup=False, soft_wrap=True)
        due = max(due + period_s, time.monotonic())
        time.sleep(max(0.0, due - time.monotonic()))


def _back_up(operator: Operator, target: Target, directory: Location, *, diskless: bool) -> Manifest:
    started_s = time.monotonic()
    with _bar(operator, "saving") as (bar, task):
        manifest = take_backup(
            target.running_seeds(),
            target.access,
            directory,
            lambda done, total: bar.update(task, completed=done, total=total or None),
            diskless=diskless,
            identity=target.identity,
        )
    size = sum(shard.bytes for shard in manifest.shards)
    operator.console.print(f"{directory}: {counted(len(manifest.shards), 'shard')}, {size:,} bytes", soft_wrap=True)
    if manifest.catalog_error:
        operator.console.print(f"It lacks users and settings: {manifest.catalog_error}", style="yellow", markup=False)
    try:
        _record_backup(target, started_s)
    except OperatorError as error:
        message = f"The backup is complete, but was not recorded for monitoring: {error}"
        operator.console.print(message, style="yellow", markup=False)
    return manifest


def _record_backup(target: Target, started_s: float) -> None:
    """Send an age rather than a time, so that this machine's clock does not matter."""
    if target.local is not None and target.local.describe_lost_directories():
        raise OperatorError("a node has lost its directory, and would exit at a change of the catalog")
    with read_topology(target.running_seeds(), target.access, target.identity, allow_standalone=True) as topology:
        if members := [member for member in topology.members.values() if member.has_catalog]:
            change_catalog(members, "RECORDBACKUP", [str(int(time.monotonic() - started_s))])


@click.command()
@click.argument("path", metavar="DIRECTORY", type=location_value)
@click.option("--replace", is_flag=True, help="Overwrite existing keys, libraries and indexes. Others are kept.")
@click.option("--users", is_flag=True, help="Also replace the users and passwords with the backup's.")
@click.option("--settings", is_flag=True, help="Also apply the backup's other settings.")
@allow_options(Risk.DATA, Risk.EVICTION, Risk.REVOCATION)
@with_target
def restore(
    operator: Operator,
    target: Target,
    path: Location,
    replace: bool,
    users: bool,
    settings: bool,
    allowed: frozenset[Risk],
) -> None:
    """Restore a backup. The cluster may have a different number of shards.

    DIRECTORY may be s3://BUCKET/PREFIX. If it holds several backups, the newest is used.
    """
    chosen = newest_backup(path, allowed)
    values = read_saved_entries(chosen, users=True) if users else {}
    values |= read_saved_entries(chosen, users=False) if settings else {}
    manifest = read_manifest(chosen)
    size = sum(shard.bytes for shard in manifest.shards)
    with loading_bar(operator, size, f"restored from {chosen}") as on_progress:
        warnings = restore_backup(
            target.running_seeds(),
            target.access,
            chosen,
            replace=replace,
            on_progress=on_progress,
            settings=values,
            allowed=allowed,
        )
    for warning in warnings:
        operator.console.print(warning, style="yellow", markup=False)
    if values:  # Last, because it may change our own password.
        change_values(operator, target, values, allowed)


@contextmanager
def loading_bar(operator: Operator, size_bytes: int, outcome: str) -> Iterator[ProgressCallback]:
    """Show the progress of loading RDB files, and then how many keys had this `outcome`."""
    keys = 0
    lock = threading.Lock()
    started = time.monotonic()
    with _bar(operator, "loading") as (bar, task):
        bar.update(task, total=size_bytes)

        def on_progress(read_bytes: int, written: int) -> None:
            nonlocal keys
            with lock:
                keys += written
            bar.advance(task, read_bytes)

        yield on_progress
    operator.console.print(f"{counted(keys, 'key')} {outcome} in {time.monotonic() - started:.1f} s")
