"""CLUSTER SETSLOT, with which Redis's tools move one slot at a time.

A tool sends IMPORTING to the target and MIGRATING to the source, moves the keys that it finds, and sends NODE to every
primary. Here MIGRATING runs an atomic migration, so the tool finds no keys, and NODE only confirms the new owner.

A slot moves key by key, as in Redis, with `cluster-migrate-key-by-key`. So does a slot that is open for such a move
already, or has stray keys, because `fix` must be able to bring its keys together.
"""

from pyredis_cluster.gossip import admin
from pyredis_cluster.gossip.model.errors import ClusterError

from ...cluster.migration.job import Job, JobState
from ...execution.client import Client
from ...protocol.arguments.numbers import integer_or_none
from ...protocol.errors import CommandError, as_text
from ...protocol.reply import OK
from ...server.data_node import DataNode
from ..components import node_command
from .admin import ADMIN, GROUP, parse_slot, save_empty_slots

_CANNOT_WAIT = CommandError("CLUSTER SETSLOT MIGRATING moves the slot, so it cannot run in a transaction or a script")
_STILL_MOVING = CommandError("The slot is still being moved. Repeat the command to wait for that")


@node_command("cluster|setslot", arity=-4, flags=ADMIN, since="3.0.0", group=GROUP)
def set_slot(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CLUSTER SETSLOT slot <IMPORTING node-id | MIGRATING node-id | NODE node-id | STABLE> [TIMEOUT milliseconds] -> OK

    Moves a hash slot to another node. MIGRATING moves all keys of the slot atomically, and replies when that is done.
    The source then answers ASK until NODE or STABLE. With `cluster-migrate-key-by-key`, MIGRATING only marks the slot,
    and MIGRATE moves the keys. Valkey's TIMEOUT has no effect.

    Complexity: O(N) for MIGRATING, where N is the size of the slot's data, and otherwise O(1)
    """
    with server.cluster.driver.changing() as core:
        admin.require_primary(core)
    slot = parse_slot(args[2])
    match args[3].lower(), _drop_timeout(args[4:]):
        case b"importing", [node_id]:
            return _set_importing(server, client, args, slot, as_text(node_id))
        case b"migrating", [node_id]:
            return _set_migrating(server, client, args, slot, as_text(node_id))
        case b"node", [node_id]:
            return _set_node(server, client, args, slot, as_text(node_id))
        case b"stable", []:
            return _set_stable(server, client, slot)
    raise CommandError("Invalid CLUSTER SETSLOT action or number of arguments. Try CLUSTER HELP")


def _drop_timeout(words: list[bytes]) -> list[bytes]:
    """Check and remove the option that limits Valkey's wait for its replicas."""
    if len(words) < 2 or words[-2].lower() != b"timeout":
        return words
    if (timeout_ms := integer_or_none(words[-1])) is None:
        raise CommandError("timeout is not an integer or out of range")
    if timeout_ms < 0:
        raise CommandError("timeout is negative")
    return words[:-2]


def _set_importing(server: DataNode, client: Client, args: list[bytes], slot: int, node_id: str) -> bytes:
    cluster, migrations = server.cluster, server.migrations
    is_key_by_key = client.config.cluster_migrate_key_by_key or slot in cluster.core.slot_map.importing
    is_accounted_for = cluster.is_ours(slot) or migrations.is_leftover(slot)
    if not is_key_by_key and (is_accounted_for or not server.keyspace.count_in_slot(slot)):
        with cluster.driver.changing() as core:
            admin.mark_arriving(core, slot, node_id)
        return OK

    def open_slot() -> None:
        if not is_key_by_key:
            admin.require_may_open_stray_keys(cluster.core)
        _require_may_open(server, slot)
        migrations.require_no_leftovers(slot)
        admin.set_slot_importing(cluster.core, slot, node_id)

    migrations.require_no_leftovers(slot)  # Otherwise the snapshot would have them too.
    return cluster.run_when_answered(client, args, open_slot, save_empty_slots(server, client, [slot]))


def _set_migrating(server: DataNode, client: Client, args: list[bytes], slot: int, node_id: str) -> bytes:
    cluster = server.cluster
    if not client.config.cluster_migrate_key_by_key and slot not in cluster.core.slot_map.migrating:
        return _move_whole_slot(server, client, args, slot, node_id)

    def open_slot() -> None:
        _require_may_open(server, slot)
        admin.set_slot_migrating(cluster.core, slot, node_id)

    return cluster.run_when_answered(client, args, open_slot)


def _require_may_open(server: DataNode, slot: int) -> None:
    # A successor would not learn of the open slot, and so would miss the keys on the other side.
    if server.blocking.pauses.is_offset_final:
        raise CommandError("A failover or a shutdown is in progress, try again later")
    server.migrations.require_no_job([slot])


def _move_whole_slot(server: DataNode, client: Client, args: list[bytes], slot: int, node_id: str) -> bytes:
    """Start the slot's job, unless this is a repeat, and block the client until it ends. The job needs no client."""
    cluster, migrations, command = server.cluster, server.migrations, client.command
    assert command is not None
    with cluster.driver.changing() as core:
        target = admin.check_leaving(core, slot, node_id)
    if not client.may_block:
        raise _CANNOT_WAIT
    job = migrations.find_outgoing(slot) if slot in core.slot_map.leaving else migrations.start([slot], node_id)
    if job is None:
        return OK
    if not job.state.is_final:
        core.slot_map.leaving[slot] = target

    def reply_when_done() -> bytes | None:
        if job.state in (JobState.FAILED, JobState.CANCELLED):
            return client.dispatcher.fail(command, CommandError(f"Hash slot {slot} was not moved: {job.message}"))
        return OK if _is_done(server, job) else None

    return reply_when_done() or server.blocking.block_until(
        client, args, 0, reply_when_done, lambda _: client.dispatcher.fail(command, _STILL_MOVING)
    )


def _is_done(server: DataNode, job: Job) -> bool:
    cluster = server.cluster
    # The replicas of a node without slots leave. Under `min-sync-replicas`, a reply that awaits them is discarded.
    if not cluster.core.myself.owned and not cluster.durability.is_committed(server.journal.offset):
        return False
    # The purge waits for as long as the new owner is down.
    is_purge_stalled = job.state is JobState.CLEANUP and not cluster.is_foreign(job.slots[0])
    return job.state is JobState.SUCCESS or is_purge_stalled


def _set_stable(server: DataNode, client: Client, slot: int) -> bytes:
    cluster = server.cluster
    if slot in cluster.core.slot_map.importing:
        _require_no_keys_in_other_databases(client, slot)
    if slot in cluster.core.slot_map.leaving and (job := server.migrations.find_outgoing(slot)) is not None:
        server.migrations.cancel({job.name})
    with cluster.driver.changing() as core:
        admin.set_slot_stable(core, slot, cluster.driver.now_ms())
    return OK


def _require_no_keys_in_other_databases(client: Client, slot: int) -> None:
    """Keep `redis-cli --cluster fix`, which moves only the keys of database 0, from stranding the others."""
    for database in client.db.keyspace.databases[1:]:
        if database.keys_in_slot(slot):
            raise CommandError(
                f"Can't close hashslot {slot} while database {database.index} has imported keys in it. "
                "Move them first, for example with `pyredis-cluster fix`"
            )


def _set_node(server: DataNode, client: Client, args: list[bytes], slot: int, node_id: str) -> bytes:
    cluster, migrations = server.cluster, server.migrations
    core, is_taking = cluster.core, node_id == cluster.my_id

    def require_no_job() -> None:
        if is_taking or cluster.owns_all([slot]):
            migrations.require_no_job([slot])

    require_no_job()
    with cluster.driver.changing():
        if admin.confirm_slot_owner(core, slot, node_id, cluster.driver.now_ms()):
            return OK

    def assign() -> None:
        now_ms = cluster.driver.now_ms()
        require_no_job()
        if is_taking:
            if not client.may_block and core.slot_map.owners[slot] not in (None, core.myself):
                raise ClusterError(
                    f"Can't take hashslot {slot} inside MULTI, because its owner must be asked for its keys"
                )
            admin.require_all_keys_imported(core, slot, now_ms)
        keys = server.keyspace.count_in_slot(slot)
        admin.set_slot_node(core, slot, node_id, keys=keys, now_ms=now_ms, may_wait=client.may_block)

    # Without a live owner, the leftover keys are the only copy, and adopting them is what the operator wants.
    if is_taking and cluster.is_foreign(slot):
        migrations.require_no_leftovers(slot)
    checkpoint = save_empty_slots(server, client, [slot]) if is_taking else None
    return cluster.run_when_answered(client, args, assign, checkpoint)
