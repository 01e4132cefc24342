"""Drills of snapshots and the AOF."""

import re
from contextlib import suppress

from pyredis_cluster.errors import NodeRefused

from ...world import DATA_DIRECTORY
from ..injection import Injection
from ..operations import shut_down
from ..state_files import AOF_DIRECTORY, put_file, read_file
from .drill import (
    choose_key,
    choose_shard,
    drill,
    find_line,
    require,
    require_rejected,
    wait_for_recovery,
)

_OWN_ANNOTATIONS = re.compile(rb"#(CRC|AOF-ID|HISTORY):[^\r]*\r\n")


@drill(lambda settings: settings.persistence != "none")
def save(run: Injection) -> None:
    """Rewrite the AOF, or get a snapshot: by a save point if there is one that comes soon."""
    world, settings = run.world, run.world.settings
    if run.load.wipes_databases:  # FLUSHALL kills the child.
        return
    node = choose_shard(run)[0]
    first_line = len(world.timeline.lines)
    with suppress(NodeRefused):  # One may be under way.
        if settings.has_aof:
            node.call("BGREWRITEAOF")
        elif settings.directives["save"] != "1 1" or not node.data.persistence.changes:
            node.call("BGSAVE")
    text = f"{node}  Background {'AOF rewrite finished' if settings.has_aof else 'saving terminated with'} success"
    require(run, lambda: find_line(run, first_line, text), f"{node} does not save")


@drill(lambda settings: settings.persistence == "rdb" and not settings.replicas)
def fail_to_save(run: Injection) -> None:
    """Writes are rejected from a failed save until the node has saved again by itself."""
    node, *replicas = choose_shard(run)
    if replicas and run.world.settings.is_sync:  # One has joined since the start, and would take over.
        return
    key, node.machine.can_fork = choose_key(run, node), False
    require(run, lambda: not node.data.persistence.child_active, f"{node} does not finish its save")
    require_rejected(node, "ERR", "BGSAVE")
    require_rejected(node, "MISCONF", "INCR", key)
    node.call("GET", key)
    node.machine.can_fork = True
    wait_for_recovery(run)
    node.call("INCR", key)


@drill(lambda settings: settings.has_aof and settings.topology == "standalone", stops_nodes=True)
def load_aof_of_redis_6(run: Injection) -> None:
    """Restart from a single file without checksums, which may end in the middle of a transaction."""
    node, *_ = choose_shard(run)
    disk, increment = node.machine.disk, b"*2\r\n$4\r\nINCR\r\n$4\r\ntorn\r\n"
    unfinished = b"*1\r\n$5\r\nMULTI\r\n" + 2 * increment
    for _ in shut_down(run, node):
        parts = [read_file(disk, f"{AOF_DIRECTORY}/{each.name}") for each in node.data.append_only.files.manifest.files]
        content = _OWN_ANNOTATIONS.sub(b"", b"".join(filter(None, parts)))
        disk.remove(AOF_DIRECTORY)
        put_file(disk, f"{DATA_DIRECTORY}/dump.rdb", None)
        put_file(disk, f"{DATA_DIRECTORY}/appendonly.aof", content + unfinished[: run.rng.randrange(len(unfinished))])
