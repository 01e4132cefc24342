"""Drills of slot migrations and assignments."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from functools import partial

from pyredis_cluster.admin.topology import read_topology
from pyredis_cluster.errors import NodeRefused, OperatorError
from pyredis_cluster.gossip.model.messages import Kind
from pyredis_cluster.gossip.model.slot_set import mask_of, slots_of
from pyredis_cluster.gossip.ownership.voting import VOTE_HOLD_MS
from pyredis_cluster.node.cluster.migration.job import Job, JobState
from pyredis_cluster.node.cluster.migration.outgoing import HANDOFF_TIMEOUT_MS
from pyredis_cluster.resharding.migrate_keys import move_slot

from ...datagrams import drop_kinds
from ...settings import Settings
from ...world import DATA_DIRECTORY, Node
from ..injection import Injection
from ..operations import list_setslot_steps, plan_move, run_reshard
from .drill import (
    configured,
    drill,
    find_line,
    list_shards,
    require,
    require_rejected,
    wait_for_recovery,
)

FRAGMENTS = 700
"""This many separate slots make a member's record too large for a datagram."""


def _has_fast_shards(settings: Settings) -> bool:
    return settings.shards > 1 and not settings.is_slow


def _wait_for_votes(run: Injection) -> None:
    """Just after an election, even an abandoned one, a node asks the operator to move slots later."""
    cores = [node.core for node in run.world.data_nodes if node.is_ready]

    def is_calm() -> bool:
        return all(core.now_ms - each.contested_at_ms > VOTE_HOLD_MS for core in cores for each in core.nodes.values())

    require(run, is_calm, "a vote goes on", with_load=False)


def choose_move(run: Injection) -> tuple[Node, Node, int]:
    """Choose among the primaries with slots, because an empty one may lack the replicas to be a target."""
    _wait_for_votes(run)
    return plan_move(run, [primary for primary, *_ in list_shards(run, count_min=2)])


def list_unused_slots(run: Injection, primary: Node) -> list[int]:
    """Return some of a primary's slots, but not those of the clients or of an unsharded database."""
    pinned = [each.pinned_slot for each in primary.data.keyspace.databases if each.pinned_slot is not None]
    return [*slots_of(primary.core.myself.owned & ~mask_of([*run.load.slots, *pinned]))][1:]


def _start_job(source: Node, target: Node, *slots: int) -> Job:
    earlier = {job.name for job in source.data.migrations.jobs()}
    source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", *sorted(2 * slots), "NODE", target.core.myself.id)
    return next(job for job in source.data.migrations.jobs() if job.name not in earlier)


def _require_outcome(run: Injection, jobs: Sequence[Job], outcome: JobState) -> None:
    """Wait for jobs to end like this, unless a client ends them with a flush. Check the owners of their slots."""
    require(run, lambda: all(job.state.is_final for job in jobs), "a job does not end")
    wait_for_recovery(run)
    for job in jobs:
        flushes = [line for line in run.world.timeline.lines if "the database was flushed" in line]
        if job.state is not outcome and not any(each.name in line for each in jobs for line in flushes):
            raise OperatorError(f"a job has ended as {job.state.value}: {job.message}")
        owner_id = job.target_id if job.state is JobState.SUCCESS else job.source_id
        if not all(node.data.cluster.is_owned_by(job.slots, owner_id) for node in run.world.data_nodes):
            raise OperatorError(f"slot {job.slots[0]} has the wrong owner after a job has ended as {job.state.value}")


def _delay_handoffs(run: Injection) -> AbstractContextManager[None]:
    """Deny new epochs. A job that has failed can leave a won ballot, with which the next one would need no request."""
    reservations = [node.core.reservation for node in run.world.data_nodes]
    require(
        run,
        lambda: not any(each._is_useful(*item) for each in reservations for item in each._ballots.items()),
        "a ballot stays open",
        with_load=False,
    )
    return run.world.network.filter_datagrams(drop_kinds([Kind.EPOCH_REQUEST]))


@contextmanager
def _moving_key_by_key(*nodes: Node) -> Iterator[None]:
    """Only drills move slots key by key, because a fault during such a move can lose writes, as in Redis."""
    with ExitStack() as stack:
        for node in nodes:
            stack.enter_context(configured(node, "cluster-migrate-key-by-key", "yes"))
        yield


def _move_keys(run: Injection, source: Node, target: Node, slot: int) -> None:
    _wait_for_votes(run)
    run.load.burst()
    with read_topology([source.address], run.world.access) as topology, _moving_key_by_key(source, target):
        members = {member.address: member for member in topology.primaries}
        move_slot(slot, members[source.address], members[target.address], [], lambda _: run.load.burst())


def _move(run: Injection, start: Callable[[Node, Node, int], object]) -> None:
    """Move a slot, unless a client ends that with a flush."""
    if not run.load.wipes_databases:
        source, target, slot = choose_move(run)
        first_line = len(run.world.timeline.lines)
        run.load.swarm.hammer(slot)
        start(source, target, slot)
        require(
            run,
            lambda: target.data.cluster.owns_all([slot]) or find_line(run, first_line, "the database was flushed"),
            f"{target} does not get slot {slot}",
        )


@drill(lambda settings: settings.shards > 1)
def migrate_slots(run: Injection) -> None:
    _move(run, _start_job)


@drill(_has_fast_shards)
def import_slots(run: Injection) -> None:
    """The target's task must complete, even if its first attempt is cancelled on the source."""
    if not run.load.wipes_databases:
        source, target, slot = choose_move(run)
        with _delay_handoffs(run):
            target.call("CLUSTER", "MIGRATION", "IMPORT", slot, slot)
            task = target.data.migrations._requests.active
            assert task is not None
            if run.rng.random() < 0.3:
                require(run, lambda: task.state is JobState.SNAPSHOT, "the import does not start")
                source.call("CLUSTER", "CANCELSLOTMIGRATIONS")
        _require_outcome(run, [task], JobState.SUCCESS)


@drill(lambda settings: settings.shards > 1)
def reshard(run: Injection) -> None:
    _move(run, lambda _, target, slot: run_reshard(run, target, slot))


@drill(lambda settings: settings.shards > 1)
def setslot(run: Injection) -> None:
    """The source has no keys after MIGRATING. It answers ASK until NODE, and then MOVED."""
    if run.load.wipes_databases:  # A flush fails the job.
        return
    source, target, slot = choose_move(run)
    key = f"drill:{{{run.load.tag_of(slot)}}}"
    steps = list_setslot_steps(run, source, target, slot)
    run.load.swarm.hammer(slot)
    for step in steps[:2]:
        step()
    if source.data.keyspace.count_in_slot(slot):
        raise OperatorError(f"{source} still has keys in slot {slot}")
    require_rejected(source, f"ASK {slot} ", "GET", key)
    for step in steps[2:]:
        step()
    require_rejected(source, f"MOVED {slot} ", "GET", key)


@drill(lambda settings: settings.shards > 1 and not settings.is_sync)
def migrate_keys(run: Injection) -> None:
    _move(run, lambda *move: _move_keys(run, *move))


@drill(_has_fast_shards)
def write_before_the_handoff(run: Injection) -> None:
    """Write to a slot after its snapshot. If any node of the source's shard saves that, the target must too."""
    world, (source, target, slot) = run.world, choose_move(run)
    [shard], key = (
        (each for each in list_shards(run) if source in each),
        f"{{{run.load.tag_of(slot)}}}{run.rng.randrange(10**9)}",
    )
    is_saved = False
    with _delay_handoffs(run):
        job = _start_job(source, target, slot)
        world.scheduler.sleep(0.3)
        with source.connect() as connection:
            connection.pipeline([["SET", key, 1], ["WAIT", len(shard) - 1, 0]])
        if world.settings.persistence == "rdb" and not run.load.wipes_databases:
            with suppress(NodeRefused):  # A child is saving.
                is_saved = bool(run.rng.choice(shard).call("SAVE"))
                world.scheduler.sleep(0.3)  # A replica reports its snapshots from its cron.
    _require_outcome(run, [job], JobState.SUCCESS)
    snapshot = target.machine.disk.read_synced(f"{DATA_DIRECTORY}/dump.rdb")
    if is_saved and job.state is JobState.SUCCESS and key.encode() not in snapshot:
        raise OperatorError(f"{target} has not saved {key}")


@drill(_has_fast_shards)
def migrate_concurrently(run: Injection) -> None:
    """Run several jobs at once. One may leave the slots so fragmented that the records travel as deltas."""
    source, target, slot = choose_move(run)
    unused = list_unused_slots(run, source)[::2]
    groups = [slot, *unused[:1]], unused[1:2], unused[2 : run.rng.choice([3, 3, FRAGMENTS])]
    _require_outcome(run, [_start_job(source, target, *slots) for slots in groups if slots], JobState.SUCCESS)


@drill(_has_fast_shards)
def delay_the_request_to_claim(run: Injection) -> None:
    """The source gives up in time and serves the slot again. The target must not claim it when the request arrives."""
    world, (source, target, slot) = run.world, choose_move(run)
    with ExitStack() as stack:
        with _delay_handoffs(run):
            job = _start_job(source, target, slot)
        stall = partial(stack.enter_context, world.stall_streams([source], [target]))
        source.interrupt_when(lambda: job.state is JobState.HANDOFF, stall)
        require(run, lambda: job.state.is_final, "the job does not end")
        source.process.before_output = None
        source.call("INCR", f"drill:{{{run.load.tag_of(slot)}}}")
    if job.paused_ms > 2 * HANDOFF_TIMEOUT_MS:
        raise OperatorError(f"{source} has paused its writes for {job.paused_ms} ms")
    _require_outcome(run, [job], JobState.FAILED)


@drill(_has_fast_shards)
def cancel_migrations(run: Injection) -> None:
    """Cancel running and queued jobs."""
    source, target, slot = choose_move(run)
    with _delay_handoffs(run):
        jobs = [_start_job(source, target, each) for each in (slot, *list_unused_slots(run, source)[:2])]
        run.sleep_up_to(0.05)
        source.call("CLUSTER", "MIGRATION", "CANCEL", "ID", jobs[-1].name)
        source.call("CLUSTER", *run.rng.choice([["CANCELSLOTMIGRATIONS"], ["MIGRATION", "CANCEL", "ALL"]]))
    _require_outcome(run, jobs, JobState.CANCELLED)


@drill(_has_fast_shards)
def cancel_import(run: Injection) -> None:
    source, target, slot = choose_move(run)
    with _delay_handoffs(run):
        name = target.call("CLUSTER", "MIGRATION", "IMPORT", slot, slot)
        run.sleep_up_to(run.rng.choice([0, 0.05]))
        target.call("CLUSTER", "MIGRATION", "CANCEL", "ID", name)
    run.sleep_up_to(0.2)
    wait_for_recovery(run)
    require(run, lambda: source.data.cluster.owns_all([slot]), f"slot {slot} has moved")


@drill(lambda settings: _has_fast_shards(settings) and not settings.is_sync)
def reassign_slot(run: Injection) -> None:
    """Open and close an empty slot, and then give it to another primary without a migration."""
    nodes, (source, target, _) = run.world.data_nodes, choose_move(run)
    if not (unused := list_unused_slots(run, source)):
        return
    slot = run.rng.choice(unused)
    with _moving_key_by_key(source, target):
        for node, state, partner in (target, "IMPORTING", source), (source, "MIGRATING", target):
            node.call("CLUSTER", "SETSLOT", slot, state, partner.core.myself.id)
            node.call("CLUSTER", "SETSLOT", slot, "STABLE")
    require(run, lambda: not any(node.core.slot_map.open_slots() for node in nodes), "the slot stays open")
    source.call("CLUSTER", "DELSLOTS", slot)
    require(run, lambda: all(node.core.slot_map.unassigned == 1 << slot for node in nodes), "the slot has an owner")
    if run.world.settings.directives["cluster-require-full-coverage"] == "yes":
        require_rejected(target, "CLUSTERDOWN", "GET", "drill")
    target.call("CLUSTER", "ADDSLOTS", slot)
    require(run, lambda: not any(node.core.slot_map.unassigned for node in nodes), "the slot has no owner")


@drill(lambda settings: _has_fast_shards(settings) and settings.persistence == "rdb")
def migrate_to_a_node_that_cannot_save(run: Injection) -> None:
    if not run.load.wipes_databases:
        source, target, slot = choose_move(run)
        source.call("INCR", f"drill:{{{run.load.tag_of(slot)}}}")
        target.machine.can_fork = False
        job = _start_job(source, target, slot)
        require(run, lambda: job.state.is_final, "the job does not end")
        target.machine.can_fork = True
        _require_outcome(run, [job], JobState.FAILED)


@drill(lambda settings: _has_fast_shards(settings) and settings.replicas and not settings.is_sync)
def fail_over_with_an_open_slot(run: Injection) -> None:
    """The successors of both sides go on with a migration by MIGRATE, and redirect clients to each other."""
    source, target, slot = choose_move(run)
    sides = [source, target]
    with _moving_key_by_key(source, target):
        target.call("CLUSTER", "SETSLOT", slot, "IMPORTING", source.core.myself.id)
        source.call("CLUSTER", "SETSLOT", slot, "MIGRATING", target.core.myself.id)
    for primary, *replicas in list_shards(run):
        if primary in sides and replicas:
            run.load.swarm.hammer(slot)
            sides[sides.index(primary)] = replicas[0]
            replicas[0].call("CLUSTER", "FAILOVER")
            require(run, lambda: primary.data.state.is_replica, f"{primary} stays the primary")  # noqa: B023
            wait_for_recovery(run)
    source, target = sides
    require_rejected(source, f":{target.address.port}", "GET", f"missing:{{{run.load.tag_of(slot)}}}")
    if target.core.slot_map.importing.get(slot) is not target.core.nodes[source.core.myself.id]:
        raise OperatorError(f"{target} does not import slot {slot} from {source}")
    _move_keys(run, source, target, slot)
