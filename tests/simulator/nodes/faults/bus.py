"""Faults that pick single messages of a cluster's protocols. The others mostly let a protocol run to its end."""

from collections.abc import Callable, Iterable
from contextlib import ExitStack, suppress
from functools import partial

from pyredis_cluster.errors import OperatorError
from pyredis_cluster.gossip.model.messages import Kind
from pyredis_cluster.node.cluster.migration.job import JobState

from ..datagrams import between, drop_kinds, drop_rumors, read_kind, reject_kinds
from ..machine.network import Address, DatagramSocket
from ..machine.scheduler import Waitable
from ..settings import Settings
from ..world import Node, World
from .failovers import take_down
from .injection import FAULTS, Injection, Steps, fault
from .machines import reset_streams
from .operations import list_setslot_steps, plan_move

_ROUTINE_KINDS = {Kind.PING, Kind.PONG, Kind.GOSSIP, Kind.LEASE_REQUEST, Kind.LEASE_GRANT, Kind.BUSY}
_DROPPED_KINDS = (
    Kind.GOSSIP, Kind.REPORT, Kind.AUTH_REQUEST, Kind.AUTH_ACK, Kind.MF_OFFSET, Kind.MF_CANCEL, Kind.EPOCH_REQUEST,
    Kind.PREPARE, Kind.PROMISE, Kind.SYNC_PROPOSE, Kind.SYNC_ACCEPTED, Kind.NOMINATE, Kind.CLAIM_ANSWER,
    Kind.LEASE_GRANT,
)  # fmt: skip
_TRIGGERS = ("crash", "restart", "failover", "forced-failover", "migrate-slots")


def _is_cluster(settings: Settings) -> bool:
    return settings.is_cluster


def _lose_kinds(run: Injection, node: Node, stack: ExitStack) -> None:
    kinds, nodes = run.rng.sample(_DROPPED_KINDS, run.rng.randint(2, 6)), run.world.data_nodes
    is_sender = run.rng.random() < 0.5
    run.hit(node, detail=f"{'sends' if is_sender else 'gets'} no {' '.join(kind.name for kind in kinds)}")
    ends = ([node], nodes) if is_sender else (nodes, [node])
    stack.enter_context(run.world.network.filter_datagrams(between(*ends, drop_kinds(kinds))))


def _lose_updates(run: Injection, node: Node, stack: ExitStack) -> None:
    """Leave some nodes with an old view of the cluster, although they answer probes."""
    network, others = run.world.network, [each for each in run.world.data_nodes if each is not node]
    side = [node, *run.rng.sample(others, run.rng.randrange(len(others) or 1))]
    sources, targets = run.rng.sample([side, [each for each in others if each not in side]], 2)
    run.hit(*targets, detail=f"get no updates from {sources}")
    stack.enter_context(network.filter_datagrams(between(sources, targets, drop_rumors)))
    stack.enter_context(run.world.stall_exchanges(sources, targets))


def _reject_datagrams(run: Injection, node: Node, stack: ExitStack) -> None:
    """Get a node marked as failed at once, while it runs and has its connections."""
    run.hit(node, detail="is behind a firewall")
    stack.enter_context(
        run.world.network.filter_datagrams(between(run.world.data_nodes, [node], reject_kinds({*Kind})))
    )


def _stall_streams(run: Injection, node: Node, stack: ExitStack) -> None:
    """Hold up the replication links and migrations of a node, but not its bus."""
    run.hit(node, detail="has its links stalled")
    stack.enter_context(run.world.stall_streams([node], run.world.data_nodes))
    stack.enter_context(run.world.stall_streams(run.world.data_nodes, [node]))


_DISTURBANCES = (_lose_kinds, _lose_updates, _reject_datagrams, _stall_streams)


@fault(4, applies=_is_cluster)
def disturb_bus(run: Injection) -> Steps:
    with ExitStack() as stack:
        run.rng.choice(_DISTURBANCES)(run, run.choose(run.world.data_nodes), stack)
        yield


@fault(1.5, applies=_is_cluster)
def replay_datagrams(run: Injection) -> Steps:
    """Record the bus, and deliver some of its datagrams again later, even if their senders have restarted."""
    recorded: list[tuple[DatagramSocket, Address, bytes]] = []

    def record(sock: DatagramSocket, to: Address, data: bytes) -> bytes:
        if read_kind(data) not in _ROUTINE_KINDS or run.rng.random() < 0.2:
            recorded.append((sock, to, data))
        return data

    run.hit()
    with run.world.network.filter_datagrams(record):
        yield
    for sock, to, data in recorded:
        sock.deliver(data, to)


@fault(2, applies=lambda settings: settings.is_cluster and settings.replicas)
def uninformed_return(run: Injection) -> Steps:
    """Let a primary return after its replacement. The others answer it, but for a while it gets no updates."""
    world, primary = run.world, run.choose(run.world.list_primaries())
    with (
        world.network.filter_datagrams(between(world.data_nodes, [primary], drop_rumors)),
        world.stall_exchanges([primary], world.data_nodes),
    ):
        with ExitStack() as stack:
            take_down(run, primary, stack)
            world.timeline.wait_for_line("election won", 3 * world.settings.timeout_ms / 1000)
        run.sleep_up_to(1.5)
        run.load.burst()
        yield


@fault(2, applies=lambda settings: settings.is_cluster and settings.replicas)
def unannounced_winner(run: Injection) -> Steps:
    """Lose the winner of an election before it has announced that, and let the old primary return first."""
    world, primary = run.world, run.choose(run.world.list_primaries())
    replicas = [node for shard in world.list_shards() if primary in shard for node in shard if node is not primary]
    with ExitStack() as absence:
        with ExitStack() as election:
            mute = between(replicas, world.data_nodes, drop_kinds([Kind.GOSSIP]))
            election.enter_context(world.network.filter_datagrams(mute))
            take_down(run, primary, election)
            world.timeline.wait_for_line("election won", 3 * world.settings.timeout_ms / 1000)
            winners = [node for node in replicas if node.is_ready and node.core.myself.is_primary]
            take_down(run, run.choose(winners), absence)
        run.sleep_up_to(1.5)
        run.load.burst()
        yield


class _MessageCounter(Waitable):
    """Collects the senders and recipients of the datagrams that are not routine."""

    def __init__(self, world: World) -> None:
        super().__init__()
        self.ends: list[list[Node]] = []
        self._world = world

    def on_datagram(self, source: Address, target: Address, data: bytes) -> None:
        if read_kind(data) not in _ROUTINE_KINDS:
            self.ends.append([node for node in self._world.data_nodes if node.bus_endpoint in (source, target)])
            self.notify()


@fault(6, applies=_is_cluster)
def interrupted_protocol(run: Injection) -> Steps:
    """Cause a failover or a migration, perhaps on a disturbed bus, and hit an end of one of its first messages."""
    world, rng, messages = run.world, run.rng, _MessageCounter(run.world)
    trigger = rng.choice([FAULTS[name] for name in _TRIGGERS if FAULTS[name].applies(world.settings)])

    def start() -> None:
        with suppress(OperatorError):
            for _ in trigger.inject(run) or ():
                run.sleep_up_to(1)

    with ExitStack() as stack:
        if rng.random() < 0.6:
            rng.choice(_DISTURBANCES)(run, run.choose(world.data_nodes), stack)
            run.load.burst()
            run.sleep_up_to(rng.choice([0.01, 0.7]))
        run.label += f": {trigger.name}"
        world.network.on_datagram.append(messages.on_datagram)
        thread, count = world.operator.spawn("trigger", start), rng.randint(1, 6 * len(world.data_nodes))
        world.scheduler.wait(messages, lambda: len(messages.ends) >= count, world.settings.timeout_ms / 2000)
        world.network.on_datagram.remove(messages.on_datagram)
        if victims := [node for ends in messages.ends[-1:] for node in ends if node.is_running]:
            rng.choice([take_down, take_down, take_down, *_DISTURBANCES])(run, rng.choice(victims), stack)
        run.load.burst()
        yield
    thread.join()


def _lose_replies(run: Injection, node: Node, stack: ExitStack) -> None:
    run.hit(node, detail="is not heard")
    stack.enter_context(run.world.network.cut([(node.machine, each.machine) for each in run.world.data_nodes]))


@fault(5, applies=lambda settings: settings.shards > 1)
def interrupted_migration(run: Injection) -> Steps:
    """Hit either side of a slot migration just after it has reached some state, most often its short handoff."""
    world, rng = run.world, run.rng
    source, target, slot = plan_move(run)
    state = rng.choice([JobState.SNAPSHOT, JobState.STREAMING, JobState.PAUSED, *[JobState.HANDOFF] * 4])
    reached, process, migrations = Waitable(), source.process, source.data.migrations
    source.interrupt_when(lambda: any(job.state is state for job in migrations.jobs()), reached.notify)
    thread = world.operator.spawn("migration", partial(_start_migration, source, target.core.myself.id, slot))
    world.scheduler.wait_for_change(reached, world.settings.timeout_ms / 1000)
    process.before_output = None
    world.scheduler.sleep(rng.uniform(0, rng.choice([0, 0, 2, 10]) * world.network.latency_s))
    with ExitStack() as stack:
        hit = rng.choice([take_down, take_down, _lose_replies, _lose_replies, _lose_updates, _stall_streams])
        hit(run, run.choose([source, target, target]), stack)
        if rng.random() < 0.7:  # This ends the job at once. Otherwise that takes a timeout.
            run.sleep_up_to(0.02)
            reset_streams(source, rng)
        run.load.burst()
        yield
    thread.join()


@fault(3, applies=lambda settings: settings.shards > 1)
def interrupted_setslot(run: Injection) -> Steps:
    """Lose or replace either side at some step of redis-cli's move. The tool goes on until it gets an error."""
    source, target, slot = plan_move(run)
    steps = list_setslot_steps(run, source, target, slot)
    done = run.rng.choice([1, 1, 1, 2, 4])
    for step in steps[:done]:
        step()
    thread = run.world.operator.spawn("redis-cli", partial(_run_steps, steps[done:]))
    run.load.swarm.hammer(slot)
    run.sleep_up_to(run.rng.choice([0, 0.01, 0.05]))
    victim = run.choose([source, target])
    replicas = [each for primary, *others in run.world.list_shards() if primary is victim for each in others]
    with ExitStack() as stack:
        if replicas and run.rng.random() < 0.4:
            run.hit_one(replicas, "fails over").call("CLUSTER", "FAILOVER")
        else:
            take_down(run, victim, stack)
        yield
    thread.join()


def _run_steps(steps: Iterable[Callable[[], object]]) -> None:
    with suppress(OperatorError):
        for step in steps:
            step()


def _start_migration(source: Node, target_id: str, slot: int) -> None:
    with suppress(OperatorError):
        source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", target_id)
