"""Drills of planned and automatic failovers."""

from contextlib import ExitStack

from pyredis_cluster.admin.sentinel import SERVICE_NAME
from pyredis_cluster.errors import OperatorError
from pyredis_cluster.gossip.model.messages import Kind

from ...datagrams import between, drop_kinds
from ...settings import Settings
from ..failovers import take_down
from ..injection import Injection
from ..operations import shut_down
from .drill import (
    choose_key,
    choose_shard,
    configured,
    drill,
    require,
    require_rejected,
    wait_for_recovery,
)
from .replication import count_replicas, disconnected, has_fast_replicas, require_partial_syncs


def _has_fast_elections(settings: Settings) -> bool:
    return settings.is_cluster and has_fast_replicas(settings)


# Planned failovers


@drill(lambda settings: settings.replicas and settings.topology != "standalone")
def fail_over(run: Injection) -> None:
    world, first_line = run.world, len(run.world.timeline.lines)
    primary, *replicas = choose_shard(run, size_min=2)
    if world.sentinels:
        run.hit_one(world.sentinels).call("SENTINEL", "FAILOVER", SERVICE_NAME)
    else:
        run.hit_one(replicas).call("CLUSTER", "FAILOVER")
    require(run, lambda: primary.data.state.is_replica, f"{primary} stays the primary")
    require(run, lambda: not any(each.monitor.failover for each in world.sentinels), "the failover does not end")
    require_partial_syncs(run, first_line)


@drill(_has_fast_elections, stops_nodes=True)
def hand_over_at_shutdown(run: Injection) -> None:
    primary, *_ = choose_shard(run, size_min=2)
    for _ in shut_down(run, primary, "FAILOVER"):
        if not primary.data.state.is_replica:
            raise OperatorError(f"{primary} has exited as the primary")


@drill(lambda settings: _has_fast_elections(settings) and not settings.is_sync)
def take_over(run: Injection) -> None:
    primary, replica, *_ = choose_shard(run, size_min=2)
    run.truth.rules.on_forced(replica)
    replica.call("CLUSTER", "FAILOVER", "TAKEOVER")
    require(run, lambda: primary.data.state.is_replica, f"{primary} stays the primary")


@drill(_has_fast_elections)
def cancel_cluster_failover(run: Injection) -> None:
    """Keep a replica from winning, and give it other orders. The primary must resume its writes at once."""
    primary, replica, *_ = choose_shard(run, size_min=2)
    with run.world.network.filter_datagrams(drop_kinds([Kind.AUTH_ACK])):
        replica.call("CLUSTER", "FAILOVER")
        require(run, lambda: primary.core.election.pause.is_active, f"{primary} does not pause")
        run.world.scheduler.sleep(0.05)
        replica.call("CLUSTER", "REPLICATE", primary.core.myself.id)
    primary.call("INCR", choose_key(run, primary))


@drill(lambda settings: settings.topology == "standalone" and has_fast_replicas(settings))
def abort_failover(run: Injection) -> None:
    """Run FAILOVER to a replica that cannot catch up."""
    primary, replica, *_ = choose_shard(run, size_min=2)
    command, key = ("FAILOVER", "TO", *replica.client_endpoint), choose_key(run, primary)
    primary.call("WAIT", count_replicas(run, primary), 500)
    links = primary.data.replication.primary.links
    require(run, lambda: not any(link.is_volatile for link in links.values()), f"{replica} has no complete AOF")
    with run.world.stall_streams([replica], [primary]):
        primary.call("INCR", key)
        primary.call(*command)
        require_rejected(primary, "already in progress", *command)
        run.sleep_up_to(0.2)
        primary.call("FAILOVER", "ABORT")
        primary.call(*command, "TIMEOUT", 50)
        primary.call("INCR", key)


@drill(_has_fast_elections)
def fail_over_and_back(run: Injection) -> None:
    """Demote a primary before it has finished what follows its promotion."""
    primary, replica, *_ = choose_shard(run, size_min=2)
    for new, old in (replica, primary), (primary, replica):
        new.call("CLUSTER", "FAILOVER")
        require(run, lambda: old.data.replication.link_up, f"{old} does not follow {new}")  # noqa: B023


# Automatic failovers


@drill(_has_fast_elections, stops_nodes=True)
def lose_a_primary(run: Injection) -> None:
    """An eligible replica takes over within about one node timeout, even if it hears of the failure only by gossip."""
    world, (primary, replica, *others) = run.world, choose_shard(run, size_min=2)
    with ExitStack() as stack:
        for node in others:
            stack.enter_context(
                configured(node, *run.rng.choice([("cluster-replica-no-failover", "yes"), ("replica-priority", 0)]))
            )
        wait_for_recovery(run)
        epoch = primary.core.copies.position().config_epoch  # An earlier drill may just have moved a slot here.
        require(run, lambda: replica.core.copies.position().config_epoch >= epoch, f"{replica} lags", with_load=False)
        stack.enter_context(
            world.network.filter_datagrams(between(world.data_nodes, [replica], drop_kinds([Kind.REPORT])))
        )
        deadline_s = world.scheduler.now_s + 3 * world.settings.timeout_ms / 1000
        take_down(run, primary, stack)
        require(run, lambda: not replica.data.state.is_replica, f"{replica} does not take over")
        if world.scheduler.now_s > deadline_s:
            raise OperatorError(f"{replica} has taken over late")


@drill(lambda settings: _has_fast_elections(settings) and not settings.is_sync, stops_nodes=True)
def leave_only_stale_replicas(run: Injection) -> None:
    """No replica is elected once it has been without a link for longer than its validity factor allows."""
    world, (primary, *replicas) = run.world, choose_shard(run, size_min=2)
    timeout_s, ping_period_s = world.settings.timeout_ms / 1000, primary.data.config.repl_ping_replica_period
    with ExitStack() as stack:
        for node in replicas:
            stack.enter_context(configured(node, "cluster-replica-validity-factor", 1))
            stack.enter_context(disconnected(run, node))
        world.scheduler.sleep(ping_period_s + 2 * timeout_s)
        primary.process.freeze()
        if world.timeline.wait_for_line("election won", 2 * timeout_s):
            raise OperatorError("a stale replica has been elected")
        primary.process.thaw()
        require(run, lambda: not any(node.core.failed for node in replicas), f"{primary} stays failed")


@drill(lambda settings: settings.is_cluster and not settings.is_slow, stops_nodes=True)
def isolate_a_primary(run: Injection) -> None:
    """Without a quorum, a primary serves no data, but an operator can still inspect it."""
    world, (primary, *replicas) = run.world, choose_shard(run)
    key = choose_key(run, primary)
    with world.partition([primary]):
        world.scheduler.sleep(world.settings.timeout_ms / 1000)
        for command in [["GET", key], ["INCR", key], *[["FLUSHALL"], ["FUNCTION", "FLUSH"]] * bool(replicas)]:
            require_rejected(primary, "CLUSTERDOWN", *command)
        for words in "PING", "INFO cluster", "CLUSTER NODES", "CONFIG GET port":
            primary.call(*words.split())
