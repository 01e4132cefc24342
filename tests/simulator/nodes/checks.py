"""What must hold once the faults have stopped. Each `find_` function describes a problem, or returns None."""

import re
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from pyredis_cluster.admin.sentinel import read_group
from pyredis_cluster.admin.topology import read_topology
from pyredis_cluster.chaos.checks import check_history, describe
from pyredis_cluster.chaos.history import Event, History
from pyredis_cluster.diagnostics.check import check_cluster, plan_repairs
from pyredis_cluster.gossip.model.slot_map import SlotMap
from pyredis_cluster.node.execution.client import Client
from pyredis_cluster.node.storage.keyspace.digest import value_digest
from pyredis_cluster.node.storage.types.list.value import List
from pyredis_cluster.node.storage.types.packed import kind_of
from pyredis_cluster.node.storage.types.sorted_set.value import SortedSet
from pyredis_cluster.resharding.fix import fix_slots

from .load import SEARCH, Load
from .machine.descriptors import PipeReader, PipeWriter
from .machine.disk import Directory, File, OpenFile
from .machine.network import StreamSocket
from .sessions import DATABASE
from .timeline import Violation
from .world import DATA_DIRECTORY, Node, World

MANIFEST = "appendonly.aof.manifest"
EVERYSEC_LAG_S = 2
_LAST_ANNOTATIONS = re.compile(rb"(#[A-Z-]+(:[^\r]*)?\r\n|\*2\r\n\$6\r\nSELECT\r\n\$1\r\n\d\r\n)+\Z")
"""The header of a file and a new replication ID are no writes, and are synced only with the next one."""
PIPE_ENDS_MAX = 6
"""The reactor, the heartbeat and the AOF's thread each have a pipe."""


def find_unrecovered(world: World) -> str | None:
    """Require that all nodes serve and agree, with their replicas and files up to date and no slot on the move."""
    return world.find_stopped() or world.find_disagreement() or find_outage(world) or _find_catalog_lag(world)


def find_outage(world: World) -> str | None:
    """Require the part of a recovery that also holds while clients change the catalog."""
    if problem := world.find_stopped():
        return problem
    shards = world.list_shards()
    for members in shards:
        for node in members:
            if problem := next(_list_problems(world, node, members), None):
                return f"{node} {problem}"
    return None if sum(map(len, shards)) == len(world.data_nodes) else f"only {shards} are in sync"


def _find_catalog_lag(world: World) -> str | None:
    for node in world.data_nodes if world.settings.is_cluster else ():
        data, core = node.data, node.core
        problems = {
            "has another catalog": core.view.find_later_catalogs(core.myself.record.catalog),
            "has not caught up with the members": not core.catalog.has_caught_up,
            "has an unfinished change of the catalog": core.myself.record.catalog.proposal_epoch,
            "has not applied the catalog": data.catalog is None
            or any(data.catalog.list_problems())
            or data.catalog._admin_queue.pending
            or data.catalog._metadata_queue.pending
            or not all(map(data.catalog.is_current, data.keyspace.databases)),
        }
        for text in filter(problems.get, problems):
            return f"{node} {text}"
    return None


def _list_queued_changes(world: World) -> list[object]:
    """Return the clients' unfinished changes of indexes, users and settings."""
    nodes = [node.data for node in world.data_nodes if node.is_ready]
    waits = (client.blocked for node in nodes for client in node.blocking.clients)
    of_indexes = [each for each in waits if each and each.command.name.startswith("ft.") and each.command.is_write]
    return [*of_indexes, *(each for node in nodes if node.catalog for each in node.catalog._admin_queue.pending)]


def _wait_for_queued_changes(world: World) -> None:
    """Let the nodes finish the changes that clients have already sent, even if those clients have left.

    No deadline fits a queue of any length. But the nodes must serve in time, and must keep finishing changes.
    """

    def find_stall() -> str | None:
        is_stalled = {*map(id, queued)} <= {*map(id, _list_queued_changes(world))}
        return "no change of the catalog ends" if is_stalled else None

    if _list_queued_changes(world):
        world.wait_until("unavailable", lambda: find_outage(world))
    while queued := _list_queued_changes(world):
        world.wait_until("stalled", find_stall)


@contextmanager
def allowing_agreement(world: World, load: Load) -> Iterator[None]:
    """Keep a slow cluster's catalog still. Its changes overlap, so its nodes would never all have the same state."""
    if not world.settings.is_slow_cluster:
        yield
        return
    with load.swarm.pausing("create-index"):
        _wait_for_queued_changes(world)
        yield


def _has_marks(slot_map: SlotMap) -> bool:
    return bool(slot_map.leaving or slot_map.open_slots()) or not all(slot_map.owned[at] for at in slot_map.arriving)


def has_open_slots(world: World) -> bool:
    return world.settings.is_cluster and any(_has_marks(node.core.slot_map) for node in world.list_primaries())


def fix_open_slots(world: World) -> None:
    world.timeline.note("", "[fix]")
    with read_topology([node.address for node in world.data_nodes], world.access) as topology:
        fix_slots(topology, plan_repairs(topology), lambda _: None, discard_hidden=True)


def _is_blocked_in_vain(node: Node, client: Client) -> bool:
    """Return whether a client waits for keys that this node cannot serve, or for elements that are already there."""
    data, blocked = node.data, client.blocked
    if blocked is None or blocked.kind != "keys" or not blocked.keys or not blocked.command.is_write:
        return False
    slot = blocked.database.slot_of(blocked.keys[0])
    if data.state.is_replica or (data.config.cluster_enabled and not data.cluster.is_ours(slot)):
        return True
    values = (blocked.database.get_raw(key) for key in blocked.keys)
    return blocked.value_type in (List, SortedSet) and blocked.value_type in map(kind_of, values)


def _list_problems(world: World, node: Node, shard: list[Node]) -> Iterator[str]:
    data, aof = node.data, node.data.append_only
    problems = {
        "is shutting down": data.state.is_shutting_down or data.state.is_stopping,
        "has no link to its primary": data.state.is_replica and not data.replication.link_up,
        "waits for Sentinel": data.replication.guard.ahead,
        "has no working AOF": data.config.appendonly and (aof.error or not aof.is_on),
        "is damaged": data.state.is_damaged,
        "cannot save": data.persistence.rejects_writes,
        "is paused": data.blocking.pauses.active,
        "runs a script": data.scripting.running,
        "keeps a client blocked in vain": any(_is_blocked_in_vain(node, client) for client in data.blocking.clients),
    }
    if data.config.cluster_enabled:
        core, sync_set = node.core, node.core.durability.set_of(node.core.myself)
        if core.myself.is_primary and core.leadership.may_be_leading:
            sync_set = core.leadership.chosen  # The known set may only have been proposed.
        in_sync = len(sync_set.in_sync_ids()) if sync_set else 0
        problems |= {
            f"is down: {core.health.reason}": not core.health.ok or not core.health.confirmed,
            "sees failed nodes": core.failed,
            "may still fail over": core.election.is_busy,
            "does not lead": core.leadership.is_recovering or core.leadership.halt_reason,
            "has an incomplete in-sync set": core.durability.is_sync and in_sync != len(shard),
            "cannot commit": core.durability.is_sync and core.is_serving() and not core.leadership.can_commit(),
            "is not intact": core.durability.is_sync and not core.durability.is_intact(),
            "is migrating": any(not job.state.is_final for job in data.migrations.jobs()),
            # `tasks` would change the node's state. The import of an open slot waits for `fix`.
            "is importing": data.migrations._requests.active and not has_open_slots(world),
            "is purging": not data.state.is_replica and data.migrations.hidden_slots(),
        }
    return (text for text, is_present in problems.items() if is_present)


def find_lag(world: World) -> str | None:
    """Require in addition that every copy has every write, and that no node is in the middle of a command."""
    if problem := find_unrecovered(world):
        return problem
    for members in world.list_shards():
        for node in members:
            if node.data.journal.offset != members[0].data.journal.offset:
                return f"{node} is at offset {node.data.journal.offset}, not {members[0].data.journal.offset}"
            if node.data.reactor.is_working or node.data.append_only.unwritten_bytes:
                return f"{node} is busy"
    return None


def _list_aof_files(node: Node) -> Iterator[tuple[str, File, bytes]]:
    """Yield the manifest and the files that it lists, each with what a power cut would certainly leave of it."""
    directory = node.machine.disk.find(f"{DATA_DIRECTORY}/appendonlydir")
    assert isinstance(directory, Directory)
    manifest = directory.entries[MANIFEST]
    assert isinstance(manifest, File)
    for name in [MANIFEST, *re.findall(r"^file (\S+) .* type [bi]", manifest.data.decode(), re.MULTILINE)]:
        file = directory.entries[name]
        assert isinstance(file, File)
        yield name, file, file.synced if directory.synced_entries.get(name) is file else b""


def wait_for_fsyncs(world: World) -> None:
    """Require that what is in the AOFs now gets synced in time. The nodes must have settled."""
    files = [file for node in world.data_nodes for _, file, _ in _list_aof_files(node)]
    sizes = {file: len(_LAST_ANNOTATIONS.sub(b"", file.data)) for file in files}
    deadline_s = world.scheduler.now_s + EVERYSEC_LAG_S * world.settings.slowdown
    for node in world.data_nodes:
        while unsynced := [name for name, file, synced in _list_aof_files(node) if len(synced) < sizes.get(file, 0)]:
            if world.scheduler.now_s > deadline_s:
                raise Violation("unsynced", f"{node} has not synced {unsynced}")
            world.scheduler.sleep(0.05 * world.settings.slowdown)


def find_reported_problem(world: World) -> str | None:
    """Ask the operator's own tools."""
    if not world.settings.is_cluster:
        addresses = [node.address for node in world.nodes]
        return next(iter(read_group(addresses, world.access).list_problems() if world.sentinels else ()), None)
    with read_topology([world.data_nodes[0].address], world.access) as topology:
        return next(iter(check_cluster(topology, with_repairs=False).problems), None)


def fingerprint(node: Node) -> dict[object, object]:
    """Return the digest and the expiry time of each key, the functions, and the metadata of modules."""
    found: dict[object, object] = {"functions": sorted(node.data.scripting.functions.codes)}
    for database in node.data.keyspace.databases:
        found[database.index, "metadata"] = database.metadata.version
        for key in database.keys() if database else ():
            found[database.index, key] = value_digest(database, key), database.expiry_ms(key)
    return found


def check_copies(world: World) -> None:
    """Check that the copies of each shard are equal, and have only its own keys. `find_lag` must have found nothing."""
    for primary, *replicas in world.list_shards():
        expected = fingerprint(primary) if replicas else {}
        for replica in replicas:
            if (found := fingerprint(replica)) != expected:
                key = next(key for key in expected | found if found.get(key) != expected.get(key))
                raise Violation("diverged", f"{key} is {found.get(key)} on {replica}, {expected.get(key)} on {primary}")
        for database in filter(None, primary.data.keyspace.databases):
            for key in database.keys():  # noqa: SIM118 - not a dict
                if key.startswith(b"forbidden:") or key.startswith(b"session:") != (database.index == DATABASE):
                    raise Violation("wrong-identity", f"{primary} has {key!r} in database {database.index}")
                if world.settings.is_cluster and not primary.data.cluster.is_ours(database.slot_of(key)):
                    raise Violation("stray-key", f"{primary} has {key!r}, but not its slot")


def check_search(world: World, node: Node) -> str | None:
    """Compare a search with a scan of all shards, or say why that has to be repeated."""
    changes = [each.data.keyspace.dirty for each in world.data_nodes]
    _, *found = node.call(*SEARCH)
    expected = [
        key
        for primary in world.list_primaries()
        for key in primary.call("KEYS", "document:*")
        if int(primary.call("HGET", key, "n") or 50) < 50
    ]
    if changes != [each.data.keyspace.dirty for each in world.data_nodes]:
        return "requests that have timed out are still arriving"
    if sorted(found) != sorted(expected):
        raise Violation("wrong-search", f"{node} finds {sorted(found)}, not {sorted(expected)}")
    return None


def check_operations(events: Iterable[Event]) -> Counter[str]:
    """Run the checker of `verify`. Count the histories of keys, and those on which it gave up."""
    findings = check_history(History([*events]))
    for found in findings.violations[:1]:
        evidence = sorted(found.evidence.operations if found.evidence else (), key=lambda op: op.start_s)
        lines = [f"  {op.start_s:.4f}-{op.end_s:.4f} {op.client} {describe(op)} {op.error}" for op in evidence]
        raise Violation(found.kind, "\n".join([found.summary, *lines]))
    return Counter({"histories": findings.keys_checked, "undecided": len(findings.undecided_keys)})


def find_leak(world: World) -> str | None:
    """Require that idle nodes hold nothing that a fault or a departed client has left behind."""
    for node in world.nodes:
        assert node.server is not None
        process, descriptions = node.process, [*dict.fromkeys(node.process.descriptors.values())]
        threads = Counter(thread.name for thread in process.threads if not thread.is_done)
        files = [each.path for each in descriptions if isinstance(each, OpenFile)]
        names = [name for name, _ in node.machine.disk.root.walk() if name.startswith("temp-")]
        leaks = {
            "children": [*process.children],
            "a scheduled save": node in world.data_nodes and node.data.persistence.scheduled,
            "threads": [name for name, count in threads.items() if count > 1],
            "open files": [path for path in files if not path.endswith((".lock", ".synced")) or files.count(path) > 1][
                1:
            ],
            "pipes": [type(each).__name__ for each in descriptions if isinstance(each, PipeReader | PipeWriter)][
                PIPE_ENDS_MAX:
            ],
            "sockets": [each.address for each in descriptions if isinstance(each, StreamSocket) and each.is_dead],
            "clients": [c.id for c in node.server.clients.values() if c.connection and c.connection.closed],
            "temporary files": [
                name for name in names if any(int(pid) >= process.pid for pid in re.findall(r"\d+", name)[:1])
            ]
            * (not node.machine.disk.has_failed),
        }
        for kind, found in leaks.items():
            if found:
                return f"{node} keeps {kind}: {found}"
    return None
