"""Commands for atomic slot migration.

MIGRATESLOTS, GETSLOTMIGRATIONS and CANCELSLOTMIGRATIONS follow Valkey 9. MIGRATION is Redis 8's interface to the same
jobs. SYNCSLOTS is the internal protocol between the source and the target.
"""

from collections.abc import Sequence

from pyredis_cluster.gossip.model.slots import SLOT_COUNT, slot_ranges

from ...cluster.migration.job import Job, JobState
from ...execution.client import Client
from ...protocol.arguments.numbers import integer_or_none, parse_integer
from ...protocol.arguments.options import Options, option, repeated
from ...protocol.errors import CommandError, SyntaxError_
from ...protocol.reply import OK, array, bulk, integer
from ...server.data_node import DataNode
from ..components import node_command
from .admin import require_cluster

FLAGS = "admin stale no_async_loading noscript"

_EXPORT_STATES = {
    JobState.WAITING: b"none",
    JobState.RETRYING: b"failed",
    JobState.CONNECTING: b"connecting",
    JobState.SNAPSHOT: b"send-bulk-and-stream",
    JobState.STREAMING: b"send-stream",
    JobState.PAUSED: b"handoff",
    JobState.HANDOFF: b"handoff",
    JobState.CLEANUP: b"completed",
    JobState.SUCCESS: b"completed",
    JobState.FAILED: b"failed",
    JobState.CANCELLED: b"canceled",
}
"""Redis's names, for CLUSTER MIGRATION STATUS."""
_IMPORT_STATES = _EXPORT_STATES | {JobState.SNAPSHOT: b"accumulate-buffer", JobState.HANDOFF: b"takeover"}


def _parse_ranges(words: Sequence[bytes]) -> list[int]:
    """Parse `start end [start end ...]` into a list of distinct slots."""
    if not words or len(words) % 2:
        raise SyntaxError_
    slots: dict[int, None] = {}
    for first_word, last_word in zip(words[::2], words[1::2], strict=True):
        first, last = integer_or_none(first_word), integer_or_none(last_word)
        if first is None or last is None or not 0 <= first < SLOT_COUNT or not 0 <= last < SLOT_COUNT:
            raise CommandError("Invalid or out of range slot")
        if first > last:
            raise CommandError(f"start slot number {first} is greater than end slot number {last}")
        for slot in range(first, last + 1):
            if slot in slots:
                raise CommandError(f"Slot {slot} specified multiple times")
            slots[slot] = None
    return [*slots]


def _plan_length(args: list[bytes], first: int) -> int:
    """Return the number of arguments up to and including `NODE node-id`."""
    words = [word.upper() for word in args[first:]]
    return words.index(b"NODE") + 2 if b"NODE" in words else len(args)


def _parse_plan(*words: bytes) -> tuple[list[int], str]:
    return _parse_ranges(words[:-2]), words[-1].decode("ascii", "replace")


def _parse_rate(word: bytes) -> int:
    if (bytes_per_s := parse_integer(word)) <= 0:
        raise CommandError("MAXRATE must be a positive number of bytes per second")
    return bytes_per_s


class _MigrateOptions(Options):
    plans: Sequence[tuple[list[int], str]] = repeated("SLOTSRANGE", _parse_plan, takes=_plan_length)
    max_bytes_per_s: int = option("MAXRATE", _parse_rate, 0, once=True)


@node_command("cluster|migrateslots", arity=-7, flags=FLAGS, since="9.0.0", group="cluster", categories="dangerous")
def migrate_slots(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CLUSTER MIGRATESLOTS SLOTSRANGE start-slot end-slot [start-slot end-slot ...] NODE node-id [MAXRATE bytes] -> OK

    Starts migrating slots and their keys to another primary. Ownership changes atomically at the end. MAXRATE
    limits the bytes per second at which each job sends the existing keys.
    Complexity: O(N) where N is the number of slots; the transfer runs in the background
    """
    require_cluster(server)
    options = _MigrateOptions.parse(args, 2)
    for slots, target_id in options.plans:
        server.migrations.start(slots, target_id, options.max_bytes_per_s)
    return OK


@node_command(
    "cluster|cancelslotmigrations", arity=2, flags=FLAGS, since="9.0.0", group="cluster", categories="dangerous"
)
def cancel_slot_migrations(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CLUSTER CANCELSLOTMIGRATIONS -> OK

    Cancels this node's outgoing slot migrations. The node keeps the slots.
    Complexity: O(N) where N is the number of migrations
    """
    require_cluster(server)
    server.migrations.cancel_all()
    return OK


def _describe(client: Client, job: Job) -> bytes:
    fields: list[tuple[bytes, bytes]] = [
        (b"name", bulk(job.name.encode())),
        (b"operation", bulk(b"EXPORT" if job.exporting else b"IMPORT")),
        (b"slot_ranges", bulk(job.slot_ranges.encode())),
        (b"target_node", bulk(job.target_id.encode())),
        (b"source_node", bulk(job.source_id.encode())),
        (b"create_time", integer(job.created_unix_ms // 1000)),
        (b"last_update_time", integer(job.updated_unix_ms // 1000)),
        (b"state", bulk(job.state.value.encode())),
        (b"message", bulk(job.message.encode())),
        (b"keys_moved", integer(job.keys_moved)),
        (b"write_pause_ms", integer(job.paused_ms)),
    ]
    return client.resp.map([item for name, value in fields for item in (bulk(name), value)])


@node_command("cluster|getslotmigrations", arity=2, flags="admin stale", since="9.0.0", group="cluster")
def get_slot_migrations(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CLUSTER GETSLOTMIGRATIONS -> array of maps

    Lists this node's running and recent slot migrations, newest first.
    Complexity: O(N) where N is the number of migrations
    """
    require_cluster(server)
    return array([_describe(client, job) for job in server.migrations.jobs()])


@node_command("cluster|migration", arity=-4, flags="admin stale no_async_loading", since="8.4.0", group="cluster")
def migration(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CLUSTER MIGRATION <IMPORT start end [start end ...] | CANCEL <ID id | ALL> | STATUS <ID id | ALL>> -> varies

    Starts an atomic migration of slots to this node and returns its ID, or cancels or describes migrations.
    Complexity: O(N) where N is the number of slots; the transfer runs in the background
    """
    require_cluster(server)
    migrations = server.migrations
    assert client.command is not None
    match args[2].upper():
        case b"IMPORT":
            if len(args) % 2 == 0:
                raise client.command.arity_error()
            return bulk(migrations.request_migration(_parse_ranges(args[3:])).name.encode())
        case b"STATUS":
            return array([_describe_task(client, task) for task in _select_tasks(client, migrations.tasks(), args[3:])])
        case b"CANCEL":
            tasks = [task for task in _select_tasks(client, migrations.tasks(), args[3:]) if not task.state.is_final]
            migrations.cancel({task.name for task in tasks})
            return integer(sum(task.state is JobState.CANCELLED for task in tasks))
    raise CommandError("unknown argument")


def _select_tasks(client: Client, tasks: list[Job], words: list[bytes]) -> list[Job]:
    """Return the tasks that `ID id` or `ALL` selects."""
    assert client.command is not None
    match words[0].upper(), words[1:]:
        case b"ALL", []:
            return tasks
        case b"ID", [name]:
            return [task for task in tasks if task.name.encode() == name]
        case b"ALL" | b"ID", _:
            raise client.command.arity_error()
    raise CommandError("unknown argument")


def _describe_task(client: Client, task: Job) -> bytes:
    fields = [
        (b"id", bulk(task.name.encode())),
        (b"slots", bulk(b" ".join(b"%d-%d" % pair for pair in slot_ranges(task.slots)))),
        (b"source", bulk(task.source_id.encode())),
        (b"dest", bulk(task.target_id.encode())),
        (b"operation", bulk(b"migrate" if task.exporting else b"import")),
        (b"state", bulk((_EXPORT_STATES if task.exporting else _IMPORT_STATES)[task.state])),
        (b"last_error", bulk(task.message.encode())),
        (b"retries", integer(task.retries)),
        (b"create_time", integer(task.created_unix_ms)),
        (b"start_time", integer(task.started_unix_ms)),
        (b"end_time", integer(task.ended_unix_ms)),
        (b"write_pause_ms", integer(task.paused_ms)),
    ]
    return client.resp.map([item for name, value in fields for item in (bulk(name), value)])


@node_command("cluster|syncslots", arity=-4, flags=FLAGS, since="9.0.0", group="cluster", categories="dangerous")
def sync_slots(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CLUSTER SYNCSLOTS <ESTABLISH id name SLOTSRANGE start end [start end ...] | FINISH name epoch | CEDED node> -> OK

    An internal command that the source of a slot migration sends to the target. The reply to FINISH is the target's
    node record. For an import task, the target first sends `REQUEST id name retries start end [start end ...]`, and
    the source then sends DELIVER in place of ESTABLISH. After `SAVE name token`, the target sends the token once the
    keys are on its disk.
    Complexity: O(N) where N is the number of slots
    """
    cluster = server.cluster
    migrations = server.migrations
    verb = args[2].upper()
    if verb == b"FINISH" and len(args) == 5:
        return migrations.find_incoming(client, args[3]).finish(args, parse_integer(args[4]))
    if verb == b"SAVE" and len(args) == 5:
        migrations.find_incoming(client, args[3]).save(args[4])
        return OK
    if verb == b"CEDED" and len(args) == 4:
        cluster.apply_release(args[3])
        return OK
    if verb not in (b"ESTABLISH", b"DELIVER", b"REQUEST") or len(args) < 8:
        raise SyntaxError_
    peer_id, name = (word.decode("ascii", "replace") for word in args[3:5])
    slots, unix_ms = tuple(sorted(_parse_ranges(args[6:]))), client.clock.real_unix_ms
    if verb == b"REQUEST":
        job = Job(name, True, slots, cluster.my_id, peer_id, unix_ms, unix_ms, is_requested=True)
        job.retries = parse_integer(args[5])
        migrations.start_requested(job)
        return OK
    if args[5].upper() != b"SLOTSRANGE":
        raise SyntaxError_
    job = Job(name, False, slots, peer_id, cluster.my_id, unix_ms, unix_ms, is_requested=verb == b"DELIVER")
    return migrations.establish(client, args, job)
