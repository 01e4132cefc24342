"""Histories that only one rule of a cluster's protocols keeps safe, and that random seeds rarely produce.

Each runs on whole nodes: once as they are, and once without each of its rules, when the oracle must find a violation.
"""

import re
from collections.abc import Callable, Mapping
from contextlib import closing, nullcontext, suppress
from functools import partial, wraps
from typing import Any

import pytest
from pyredis_cluster.errors import OperatorError
from pyredis_cluster.gossip.failover import replica_migration
from pyredis_cluster.gossip.model.messages import Kind, RumorKind
from pyredis_cluster.node.execution.pausing import PausePurpose

from tests.simulator.nodes.edits import Edit
from tests.simulator.nodes.machine.disk import Directory
from tests.simulator.nodes.stage import Stage
from tests.simulator.nodes.timeline import Violation
from tests.simulator.nodes.world import Node, World
from tests.support.simulated import Test, simulated

pytestmark = pytest.mark.exhaustive

VIOLATION = re.compile(
    r"Violation: (lost-write|lost-from-disk|stale-read|unreplicated-reply|wrong-data|broken-promise|forgotten-state): "
)
SETS = [RumorKind.SYNC_SET]


def history(
    rules: Mapping[str, Edit], *, shards: int = 2, replicas: int = 1, is_sync: bool = True, **directives: object
) -> Callable[[Callable[[Stage], None]], Test]:
    """Make a test of a script, for the unchanged product and for each of the edits that remove a rule."""
    directives = {name.replace("_", "-"): value for name, value in directives.items()}
    directives = {"cluster-require-full-coverage": "no", "cluster-allow-replica-migration": "no"} | directives
    options = {"shards": shards, "replicas": replicas, "is_sync": is_sync, "directives": directives}

    def decorate(script: Callable[[Stage], None]) -> Test:
        def play(world: World, without: str) -> None:
            if without:
                rules[without].apply()
            script(stage := Stage(world))
            stage.finish()

        play.__name__, play.__doc__ = script.__name__, script.__doc__
        run = simulated(topology="cluster", persistence="always", **options)(play)

        @wraps(run)
        def test(without: str) -> None:
            with pytest.raises(pytest.fail.Exception, match=VIOLATION) if without else nullcontext():
                run(without=without)

        test.__wrapped__ = play  # This is how the other interpreter finds the script.
        return pytest.mark.parametrize("without", ["", *rules], ids=lambda name: name or "unchanged")(test)

    return decorate


def in_core(function: str, old: str, new: str) -> Edit:
    return Edit(f"gossip.{function}", old, new)


def add_witness(stage: Stage) -> list[Node]:
    """Return the primaries a and b, their replicas c and d, and the witness e."""
    stage.add_witnesses(1, at=stage.nodes[0])
    return stage.nodes


def list_followers(leader: Node) -> set[str]:
    return {*leader.core.leadership.followers.ids()}


def is_primary(node: Node) -> bool:
    return node.is_ready and node.core.myself.is_primary


def is_leader(node: Node) -> bool:
    return is_primary(node) and node.core.leadership.can_commit()


trio: Any = partial(history, shards=1, replicas=2)

# Sync mode: the in-sync set


@trio(
    {
        "waiting for acknowledgements": in_core(
            "durability.followers:Followers.acknowledged_offset", "in self._followers:", "in ():"
        ),
        "waiting until a smaller set is chosen": in_core(
            "durability.leadership:Leadership._become_proposing",
            "on_proposed(sync_set)",
            "on_proposed(sync_set); self.followers.on_chosen(sync_set)",
        ),
    }
)
def test_primary_is_cut_off_while_it_shrinks_the_set(stage: Stage) -> None:
    a, b, c = stage.nodes
    stage.drop(Kind.SYNC_PROPOSE, [a], [b, c])
    stage.stall(c)
    stage.sleep(0.9)
    stage.kill(a)
    stage.sleep(0.2)


@trio(
    {
        "waiting for a joiner before listing it": in_core(
            "durability.followers:Followers.wanted_members", " and ack[1] >= follower.join_offset", ""
        )
    }
)
def test_replica_that_lags_tries_to_rejoin(stage: Stage) -> None:
    a, _, c = stage.nodes
    c.call("CLIENT", "PAUSE", 1800, "ALL")
    stage.sleep(1.7)
    stage.kill(a)


def ignore_roles() -> None:
    """Voters also ignore a proposer that they know to be replaced, which hides the loss of a promise."""
    in_core("durability.acceptor:Acceptor._may_answer", "self._view.leads_shard(proposer)", "True").apply()


@history(
    {
        "promises that reject lower epochs": in_core(
            "durability.acceptor:Acceptor.accept",
            "sync_set.epoch < self._registry.promised_epoch(sync_set.shard_id)",
            "False",
        ),
        "saved promises": in_core("state.registry:Registry.__init__", "in saved.promises.items()", "in ()"),
    }
)
def test_old_leader_shrinks_the_set_after_the_voters_have_promised_and_restarted(stage: Stage) -> None:
    a, b, c, d, _ = everyone = add_witness(stage)
    ignore_roles()
    stage.censor(everyone, [a])
    stage.censor([c], everyone, SETS)
    stage.drop(Kind.SYNC_PROPOSE, [c], everyone)
    stage.drop(Kind.SYNC_ACCEPTED, [c], [a])
    stage.drop(Kind.PREPARE, [c], [a])
    stage.stall(c)
    stage.force_failover(c)
    for voter in (b, d):
        stage.sleep(0.05)
        stage.kill(voter)
        stage.start(voter)
    stage.sleep(0.8)


@history(
    {
        "replicas that copy only a leader": in_core(
            "durability.leadership:Leadership.admit_replica",
            "if self._started is None",
            "return True\n        if self._started is None",
        )
    }
)
def test_stale_replica_is_elected(stage: Stage) -> None:
    a, _, c, *_ = everyone = add_witness(stage)
    stage.censor(everyone, [c], SETS)
    stage.drop(Kind.SYNC_PROPOSE, [a], [c])
    stage.stall(c)
    stage.wait_for(lambda: not list_followers(a))
    stage.drop(Kind.PROMISE, everyone, [c])
    stage.sleep(0.05)
    stage.force_failover(c)
    stage.sleep(0.4)


# Sync mode: restarts


@trio(
    {
        "incarnations": in_core(
            "state.registry:Registry.is_intact",
            "(self._myself.id, self.incarnation) in known.members",
            "self._myself.id in known.in_sync_ids()",
        )
    }
)
def test_primary_restarts_empty(stage: Stage) -> None:
    a, b, c = stage.nodes
    stage.drop(Kind.AUTH_REQUEST, [b, c], stage.nodes)
    stage.kill(a)
    stage.replace_data(a)
    stage.start(a)
    stage.sleep(0.3)


@trio(
    {
        "ignoring the entries after the end of an epoch": Edit(
            "storage.journal.epoch:DataEpoch.position", "self.end_offset is None", "True"
        )
    }
)
def test_primary_restarts_without_its_last_write(stage: Stage) -> None:
    a, b, c = stage.nodes
    stage.set_requests("none", a, b, c)
    stage.sleep(0.05)
    files = stage.copy_data(a)
    a.call("SET", "k", 1)
    stage.drop(Kind.AUTH_REQUEST, [b, c], stage.nodes)
    stage.kill(a)
    stage.replace_data(a, files)
    stage.start(a)
    stage.sleep(0.3)


@history(
    {
        "saved sets": in_core("state.registry:Registry.__init__", "in saved.sync_sets", "in ()"),
        "waiting for all members": in_core(
            "recovery.copies:Copies._sync_before_leading",
            "is_required=True",
            "is_required=node is self._myself or is_in_time",
        ),
    }
)
def test_cluster_restarts_with_the_only_copy_last(stage: Stage) -> None:
    a, b, c, d, e = add_witness(stage)
    stage.kill(a, b, c, d, e)
    stage.replace_data(a)
    stage.start(a, b, d, e)
    stage.sleep(1.5)


@history({"missing AOFs": Edit("cluster.loaded_slots:require_latest_data", "if not has_found_aof:", "if False:")})
def test_only_member_starts_without_its_files(stage: Stage) -> None:
    a, _, c, *_ = add_witness(stage)
    stage.kill(c)
    stage.wait_for(lambda: not list_followers(a))
    stage.sleep(0.1)
    stage.kill(a)
    files = stage.copy_data(a)
    stage.replace_data(a, Directory())
    stage.start(a, c)
    stage.sleep(1.5)
    stage.kill(a)
    stage.replace_data(a, files)


@history(
    {
        "epochs in a position": in_core("model.position:CopyStatus.position", "self.config_epoch, self.epoch", "0, 0"),
    }
)
def test_old_primary_returns_with_a_long_tail(stage: Stage) -> None:
    a, _, c, *_ = add_witness(stage)
    stage.stall(c)
    stage.send(a, "SETRANGE", f"long{{{stage.key}}}", 0, "x" * 5000)
    stage.kill(a)
    stage.wait_for(lambda: is_leader(c))
    stage.sleep(0.1)
    stage.kill(c)
    stage.start(a)
    stage.sleep(0.3)


@history(
    {
        "committing the start of an epoch first": in_core(
            "durability.followers:Followers.acknowledged_offset", "offset >= self.epoch_offset", "True"
        )
    },
    shards=1,
    replicas=3,
)
def test_leader_is_erased_before_its_epoch_reaches_a_replica(stage: Stage) -> None:
    """This is figure 8 of the Raft paper."""
    a, b, c, d = stage.nodes
    stage.add_witnesses(3, at=a)
    for node in (c, d):
        node.call("CONFIG", "SET", "cluster-replica-no-failover", "yes")
    stage.set_requests("none", a)
    stage.sleep(0.05)
    stage.stall(b)
    stage.set_requests("writes", a)
    stage.sleep(0.05)  # Only c and d get the last write.
    stage.set_requests("none", a, b, c, d)
    stage.stall(c, d)
    stage.kill(a)
    stage.wait_for(lambda: b.core.leadership.chosen)
    stage.hold_stream(a)
    stage.start(a)
    stage.sleep(0.1)
    stage.kill(b)
    stage.drop(Kind.PROMISE, stage.nodes, [c])
    c.call("CONFIG", "SET", "cluster-replica-no-failover", "no")
    stage.wait_for(lambda: is_primary(c))
    stage.send(c, "GET", stage.key)
    # Let d apply and acknowledge all that precedes the start of c's epoch, which takes small segments.
    stage.world.network.buffer_bytes, read_offset = 32, c.data.journal.offset
    pause = partial(d.data.blocking.pause, PausePurpose.CLIENT, d.data.clock.monotonic_ms + 800, writes_only=False)
    d.interrupt_when(lambda: d.data.journal.offset >= read_offset, pause)
    stage.unstall(b, c, d)
    stage.heal()
    stage.sleep(0.4)
    stage.world.network.buffer_bytes = 1 << 20
    stage.kill(c)
    stage.replace_data(c)
    stage.start(b)
    stage.sleep(0.2)
    stage.start(c)
    stage.sleep(1)


TRUST_IN_THE_TAIL = Edit("cluster.durability:Durability.end_epoch", "may_have_writes = ", "may_have_writes = False; ")


@history({"doubting the loaded writes": TRUST_IN_THE_TAIL}, shards=1, min_sync_replicas=1)
def test_primary_restarts_with_a_write_that_its_replica_never_gets(stage: Stage) -> None:
    a, b = stage.nodes
    stage.add_witnesses(1, at=a)
    stage.stall(b)
    stage.sleep(0.05)
    stage.drop(Kind.AUTH_REQUEST, [b], stage.nodes)
    stage.kill(a)
    stage.set_requests("reads", a)
    stage.start(a)
    stage.sleep(1)


@trio({"doubting the inherited writes": TRUST_IN_THE_TAIL}, min_sync_replicas=2)
def test_replica_is_promoted_with_a_write_that_another_never_gets(stage: Stage) -> None:
    a, b, c = stage.nodes
    stage.set_requests("none", a)  # Otherwise the write that stays unanswered may be one that C has already got.
    stage.sleep(0.05)
    stage.stall(c)
    stage.set_requests("writes", a)
    stage.wait_for(lambda: list_followers(a) == {b.core.myself.id})
    stage.set_requests("reads", a, b)
    stage.send(b, "CLUSTER", "FAILOVER")
    stage.wait_for(lambda: is_leader(b))
    stage.sleep(0.2)


@history({}, shards=1, min_sync_replicas=1)
def test_reads_continue_if_the_last_write_was_replicated_without_a_reply(stage: Stage) -> None:
    a, b = stage.nodes
    stage.add_witnesses(1, at=a)
    stage.set_requests("none", a, b)
    stage.sleep(0.05)
    with closing(stage.world.access.connect(a.address)) as silent:
        silent.send("CLIENT", "REPLY", "OFF")
        silent.send("SET", stage.key, 1000)
        stage.sleep(0.05)
        stage.kill(b)
        stage.wait_for(lambda: not list_followers(a))
    assert a.call("GET", stage.key) == b"1000"


# Sync mode: leases


@history(
    {
        "leases": in_core("durability.followers:Followers.lease_until_ms", "in self._followers.values()", "in ()"),
        "waiting for the old lease to end": in_core(
            "durability.leadership:Leadership._take_over", "self.followers.granted_until_ms", "-inf"
        ),
    }
)
def test_firewall_hides_a_primary_that_serves_reads(stage: Stage) -> None:
    a, *_ = add_witness(stage)
    lengthen_leases()
    stage.set_requests("reads", a)
    stage.sleep(0.05)
    stage.hide_behind_firewall(a)
    stage.sleep(0.6)


def lengthen_leases() -> None:
    """Make a lease outlast two failovers. Safety must not depend on its length."""
    in_core("durability.followers:Followers.on_lease_grant", "LEASE_MS *", "20 * LEASE_MS *").apply()
    in_core("durability.followers:Followers.on_lease_request", "+ LEASE_MS", "+ 20 * LEASE_MS").apply()


@trio(
    {
        "admitting no replica while an old lease may be valid": in_core(
            "durability.followers:Followers.wanted_members", "if can_commit", "if True"
        )
    },
    cluster_node_timeout=1500,
)
def test_two_failovers_happen_within_one_lease(stage: Stage) -> None:
    a, b, c = stage.nodes
    stage.add_witnesses(2, at=a)
    stage.stall(c)
    stage.wait_for(lambda: list_followers(a) == {b.core.myself.id})
    lengthen_leases()
    stage.set_requests("reads", a)
    stage.wait_for(lambda: a.core.leadership.followers.lease_until_ms() > a.core.now_ms + 750)
    stage.drop(Kind.LEASE_REQUEST, [b], [c])
    stage.hide_behind_firewall(a)
    stage.force_failover(b)
    stage.wait_for(lambda: c.core.myself.primary_id == b.core.myself.id)
    stage.unstall(c)
    stage.sleep(0.1)
    stage.force_failover(c)
    stage.sleep(0.5)


@trio({})
def test_lost_renewal_of_a_lease_is_repeated_although_no_reply_waits_for_it(stage: Stage) -> None:
    a, _, c = stage.nodes
    stage.set_requests("reads", a)
    stage.sleep(0.1)
    stage.drop(Kind.LEASE_GRANT, [c], [a])
    stage.wait_for(lambda: a.core.leadership.followers.deadline_ms() < a.core.now_ms + 15)
    stage.set_requests("none", a)
    stage.sleep(0.02)
    stage.heal()
    for _ in range(100):
        stage.sleep(0.01)
        assert len(list_followers(a)) == 2


# Sync mode: slots


@history(
    {"confirmed claims": in_core("durability.claims:ClaimConfirmation.is_confirmed", "return not slots", "return True")}
)
def test_minority_hands_off_a_slot(stage: Stage) -> None:
    a, b, c, d = stage.nodes
    stage.add_witnesses(3, at=a)
    stage.migrate_until_handoff(a, b, lambda: stage.isolate(a, b, d))
    stage.sleep(0.1)
    stage.force_failover(c)
    stage.sleep(1)


@history({})
def test_target_is_killed_while_its_replica_misses_the_handoff(stage: Stage) -> None:
    a, b, _, d, _ = add_witness(stage)
    stage.migrate_until_handoff(a, b, lambda: stage.hold_stream(d))
    stage.sleep(0.05)
    stage.kill(b)
    stage.sleep(0.5)


@history(
    {
        "pausing reads in a handoff": Edit(
            "cluster.migration.migrations:Migrations.pause_writes",
            "job.exporting and self._state.is_synchronous",
            "False",
        )
    }
)
def test_source_of_a_handoff_misses_the_claim(stage: Stage) -> None:
    a, b, c, *_ = add_witness(stage)
    c.call("CONFIG", "SET", "cluster-replica-no-failover", "yes")
    stage.set_requests("reads", a)

    def hide_source() -> None:
        stage.hide_behind_firewall(a)
        stage.cut([b], [a])

    stage.migrate_until_handoff(a, b, hide_source)
    stage.sleep(0.6)


@history(
    {"exporting only as a leader": in_core("admin:reserve_epoch", " or may_lack_writes", "")}, cluster_node_timeout=1500
)
def test_stale_replica_is_elected_and_exports_a_slot(stage: Stage) -> None:
    a, b, c, *_ = everyone = add_witness(stage)
    stage.censor(everyone, [c], SETS)
    stage.drop(Kind.SYNC_PROPOSE, [a], [c])
    stage.stall(c)
    stage.wait_for(lambda: not list_followers(a))
    stage.sleep(0.05)
    stage.kill(a)
    stage.drop(Kind.PROMISE, everyone, [c])
    stage.force_failover(c)
    stage.wait_for(lambda: is_primary(c))
    stage.migrate(c, b)
    stage.sleep(0.3)


@history(
    {
        "waiting for an unseen claim": in_core(
            "ownership.slot_handoff:SlotHandoff.blocks_manual_failover", "self._registry.is_sync", "False"
        )
    }
)
def test_target_is_replaced_by_force_before_its_claim_is_known(stage: Stage) -> None:
    a, b, c, d, e = add_witness(stage)
    stage.censor([a, b], [c, d, e])
    stage.migrate_until_handoff(a, b, lambda: stage.hold_stream(c))
    stage.sleep(0.03)
    stage.force_failover(d)
    stage.sleep(0.03)
    stage.kill(b)
    stage.replace_data(b)
    stage.heal()
    stage.sleep(1)


@history({})
def test_target_of_a_cancelled_handoff_can_be_replaced_on_request(stage: Stage) -> None:
    a, b, _, d = stage.nodes
    stage.drop(Kind.AUTH_ACK, stage.nodes, [a])
    stage.migrate(a, b)
    stage.wait_for(lambda: d.core.handoff.offers())
    a.call("CLUSTER", "CANCELSLOTMIGRATIONS")
    stage.heal()
    d.call("CLUSTER", "FAILOVER")
    stage.sleep(2)
    assert is_primary(d)


@history(
    {
        "announcing new owners before a purge": Edit(
            "replication.primary_link:PrimaryLink._apply", "self._shard.on_stream_record(", "("
        )
    }
)
def test_source_is_killed_after_a_handoff_that_only_it_knows_of(stage: Stage) -> None:
    a, b, c, d, e = add_witness(stage)
    stage.censor([a, b], [c, d, e])
    stage.migrate(a, b)
    stage.sleep(0.1)
    stage.kill(a)
    stage.sleep(0.3)


@history(
    {
        "a snapshot that names its slots": Edit(
            "cluster.durability:Durability.on_full_sync_loaded", "_RECORD_AUX in aux", "False"
        )
    }
)
def test_replica_copies_such_a_source(stage: Stage) -> None:
    a, b, c, d, e = add_witness(stage)
    stage.censor([a, b], [c, d, e])
    stage.drop(Kind.SYNC_PROPOSE, [a], stage.nodes)
    stage.migrate_until_handoff(a, b, lambda: stage.hold_stream(c))
    stage.sleep(0.03)
    stage.force_full_sync(c)
    stage.sleep(0.3)
    stage.kill(a)
    stage.sleep(0.3)


@history(
    {
        "keeping the keys that a successor owns": in_core(
            "durability.leadership:Leadership.may_purge_slots_of", "not self._registry.is_sync", "True"
        )
    },
    min_sync_replicas=1,
)
def test_old_primary_has_the_only_copy_and_hears_of_its_successor_first(stage: Stage) -> None:
    a, b, c, d, e = add_witness(stage)
    # A restarted primary deletes nothing until it leads, but one that was only out of contact does.
    Edit("cluster.migration.purge:SlotPurge.run_slice", " or self.context.expiry_rule.is_halted", "").apply()
    stage.set_requests("none", a, b, c, d)
    stage.sleep(0.05)
    stage.kill(a)
    stage.wait_for(lambda: is_leader(c))
    stage.migrate(c, b, stage.slot + 1)
    stage.wait_for(lambda: b.data.cluster.owns_all([stage.slot + 1]))
    stage.sleep(0.2)
    stage.kill(c)
    stage.replace_data(c)
    stage.start(c)
    stage.sleep(0.3)
    stage.censor([b, d, e], [a])
    stage.start(a)
    stage.sleep(0.3)


# Sync mode: members


@history({"keeping needed copies": in_core("admin:_require_other_copy", "if is_needed:", "if False:")})
def test_operator_forgets_the_only_copy(stage: Stage) -> None:
    a, _, c, *_ = add_witness(stage)
    node_id = c.core.myself.id
    stage.kill(a, c)
    stage.replace_data(a)
    stage.start(a)
    stage.sleep(0.5)
    stage.send(a, "CLUSTER", "FORGET", node_id)
    stage.sleep(1)


@history({"keeping needed copies": in_core("admin:replicate", "require_spare_replica(core)", "pass")})
def test_operator_moves_the_only_copy_to_another_shard(stage: Stage) -> None:
    a, b, c, *_ = add_witness(stage)
    c.call("CONFIG", "SET", "cluster-replica-no-failover", "yes")
    stage.kill(a)
    stage.replace_data(a)
    stage.start(a)
    stage.sleep(0.2)
    stage.send(c, "CLUSTER", "REPLICATE", b.core.myself.id)
    stage.sleep(1)
    c.call("CONFIG", "SET", "cluster-replica-no-failover", "no")


@history(
    {
        "keeping replicas from migrating": in_core(
            "failover.replica_migration:ReplicaMigration.tick", "if self._registry.is_sync and", "if False and"
        )
    },
    replicas=2,
    cluster_node_timeout=3000,
)
def test_spare_replica_has_the_only_copy_and_does_not_know_it(stage: Stage) -> None:
    a, b, c, d, e, f = stage.nodes
    c.call("CONFIG", "SET", "cluster-allow-replica-migration", "yes")
    replica_migration.MIGRATION_DELAY_MS, replica_migration.CHECK_PERIOD_MS = 300, 20
    stage.set_requests("none", *stage.nodes)
    stage.sleep(1)
    stage.kill(d, f)
    stage.sleep(0.28)
    stage.cut([c], [a, b, e])
    stage.cut([a, b, e], [c])
    stage.kill(a, e)
    stage.replace_data(a)
    stage.replace_data(e)
    stage.start(a, e)
    stage.sleep(0.5)


@trio(
    {
        "a majority for FORGET": in_core(
            "admin:_require_dispensable", "<= len(voters) + core.view.pending_removals", "< 0"
        )
    }
)
def test_operator_forgets_the_majority(stage: Stage) -> None:
    a, b, c = stage.nodes
    stage.isolate(a)
    stage.sleep(0.6)
    for node in (b, c):
        stage.send(a, "CLUSTER", "FORGET", node.core.myself.id)
    stage.sleep(1.5)


@trio(
    {
        "quorums with the same members": in_core(
            "durability.acceptor:Acceptor._may_answer", " or membership != self._registry.membership_digest()", ""
        )
    }
)
def test_primary_misses_two_new_voters(stage: Stage) -> None:
    a, b, _ = stage.nodes
    d, e = stage.start_witnesses(2)
    stage.censor(stage.nodes, [a])
    stage.cut([d, e], [a])
    stage.invite(d, e, at=b)
    stage.isolate(a, b)
    stage.sleep(1.5)


@trio(
    {
        "learners that catch up with a majority": in_core(
            "detection.convergence:ConvergenceCheck.is_reached", "if self._registry.is_sync", "if False"
        )
    }
)
def test_new_voters_miss_a_set(stage: Stage) -> None:
    a, b, c = stage.nodes
    d, e = stage.start_witnesses(2)
    stage.censor([a, b], [c, d, e], SETS)
    stage.drop(Kind.SYNC_PROPOSE, [a], [c, d, e])
    stage.stall(c)
    stage.wait_for(lambda: list_followers(a) == {b.core.myself.id})
    stage.invite(d, e, at=c)
    stage.sleep(0.7)
    stage.isolate(a, b)
    stage.sleep(1.5)


# Async mode


@trio(
    {"ranking the candidates": in_core("failover.election:Election._rivals", "self._manual is None", "False")},
    is_sync=False,
)
def test_primary_of_a_lagging_replica_is_killed(stage: Stage) -> None:
    a, b, c = stage.nodes
    stage.hold_stream(b)
    stage.sleep(0.2)
    stage.drop(Kind.AUTH_REQUEST, [c], [b])
    stage.kill(a)
    stage.sleep(0.7)


@trio(
    {
        "comparing the copies": in_core(
            "recovery.copies:Copies.before_leading", "in self.holders(self._myself)", "in [self._myself]"
        )
    },
    is_sync=False,
)
def test_primary_restarts_empty_in_async_mode(stage: Stage) -> None:
    a, b, c = stage.nodes
    stage.drop(Kind.AUTH_REQUEST, [b, c], stage.nodes)
    stage.kill(a)
    stage.replace_data(a)
    stage.start(a)
    stage.sleep(0.3)


@history(
    {
        "waiting for the release": in_core(
            "ownership.slot_handoff:SlotHandoff._still_unreleased", "node is None or not", "True or not"
        )
    },
    shards=3,
    replicas=0,
    is_sync=False,
)
def test_claim_of_a_handoff_is_lost(stage: Stage) -> None:
    a, b, _ = stage.nodes
    stage.migrate_until_handoff(a, b, lambda: stage.cut([b], stage.nodes))
    stage.sleep(4)


@history(
    {
        "votes for taking a slot back": in_core(
            "ownership.epoch_reservation:EpochReservation.request_ballot", "not ballot.is_won()", "False"
        )
    },
    shards=3,
    replicas=0,
    is_sync=False,
)
def test_only_the_source_misses_a_claim(stage: Stage) -> None:
    a, b, _ = stage.nodes
    stage.migrate_until_handoff(a, b, lambda: stage.cut(stage.nodes, [a]))
    stage.sleep(0.002)
    stage.isolate(a)
    stage.sleep(4)


@history(
    {"config epochs in a position": in_core("model.position:CopyStatus.position", "self.config_epoch,", "1 << 62,")},
    shards=1,
    is_sync=False,
)
def test_winner_of_a_takeover_restarts_before_the_loser_has_synced(stage: Stage) -> None:
    a, b = stage.nodes
    stage.isolate(a)
    stage.force_failover(b, "TAKEOVER")
    for _ in range(2):  # Each restart wins a later epoch.
        stage.kill(a)
        stage.start(a)
        stage.wait_for(lambda: a.is_ready and a.core.health.ok)
    stage.stall(a)
    stage.heal()
    stage.wait_for(lambda: not is_primary(a))
    stage.kill(b)
    stage.start(b)
    stage.sleep(1)


@trio(
    {
        "counting only replies that agree": in_core(
            "detection.detector:Detector.on_pong", "message.digest == self._view.digest", "True"
        )
    },
    is_sync=False,
)
def test_replaced_primary_is_answered_but_gets_no_updates(stage: Stage) -> None:
    a, b, c = stage.nodes
    stage.isolate(a)
    stage.force_failover(b, "TAKEOVER")  # After an election, the voters would also report their votes.
    stage.wait_for(lambda: c.core.my_primary().id == b.core.myself.id)
    stage.sleep(0.5)
    stage.heal()
    stage.censor([b, c], [a])
    stage.sleep(2)


def in_successor_votes(method: str, old: str, new: str) -> Edit:
    return in_core(f"ownership.successor_votes:SuccessorVotes.{method}", old, new)


REPORTED_VOTES = {"reporting votes to the primary": in_successor_votes("on_pong", "message.body[2]", "0")}
SAVED_VOTES = {"saving those votes": in_successor_votes("__init__", "in saved:", "in ():")}


def elect_unannounced(stage: Stage, leading_s: float = 0.01) -> list[Node]:
    """Let b replace the isolated a, and kill b before any node has heard of that. Return a, b and three witnesses."""
    stage.add_witnesses(3, at=stage.nodes[0])
    a, b, *witnesses = stage.nodes
    stage.isolate(a)
    stage.censor([b], witnesses, [RumorKind.RECORD])
    stage.wait_for(lambda: is_primary(b))
    stage.sleep(leading_s)
    stage.kill(b)
    stage.heal()
    return stage.nodes


@history(REPORTED_VOTES, shards=1, is_sync=False)
def test_winner_of_an_unannounced_election_returns_late(stage: Stage) -> None:
    a, *_ = elect_unannounced(stage)
    stage.wait_for(lambda: a.core.health.ok)
    stage.sleep(2)


@history(
    {"comparing with an overridden winner": in_core("recovery.copies:_is_rival", " and not has_lost_claim", "")},
    shards=1,
    is_sync=False,
)
def test_winner_of_an_unannounced_election_returns_while_the_primary_waits(stage: Stage) -> None:
    stage.set_requests("none", stage.nodes[0])  # Otherwise a's counter would pass through the same values as b's.
    a, b, *witnesses = elect_unannounced(stage, leading_s=0.1)
    stage.kill(a)
    stage.start(a)
    stage.wait_for(lambda: a.is_ready and a.core.myself.config_epoch > b.core.myself.config_epoch)
    stage.censor([a, *witnesses], [b], [RumorKind.RECORD])  # So that b reports its copy while it is still a primary.
    stage.start(b)
    stage.sleep(0.1)
    stage.heal()
    stage.sleep(2)


@history(SAVED_VOTES, shards=1, is_sync=False)
def test_voters_restart_after_an_unannounced_election(stage: Stage) -> None:
    a, _, *witnesses = elect_unannounced(stage)
    stage.kill(a, *witnesses)
    stage.start(a, *witnesses)
    stage.wait_for(lambda: a.is_ready and a.core.health.ok)
    stage.sleep(2)


@trio(REPORTED_VOTES, is_sync=False)
def test_primary_is_replaced_while_its_own_probes_are_answered(stage: Stage) -> None:
    a, b, c = stage.nodes
    stage.censor([b, c], [a])
    stage.drop(Kind.PING, [b, c], [a])
    stage.drop(Kind.AUTH_REQUEST, [b, c], [a])
    stage.wait_for(lambda: is_primary(b) or is_primary(c))
    stage.sleep(2)


@trio(
    {"postponing replies": Edit("cluster.fence:Fence.update_clock", "not script.is_busy", "False")},
    is_sync=False,
    busy_reply_threshold=200,
)
def test_primary_is_replaced_between_a_write_and_a_slow_script(stage: Stage) -> None:
    a, b, _ = stage.nodes
    replies: list[object] = []

    def write() -> None:
        with suppress(OperatorError):
            replies.append(a.call("SET", f"{{{stage.key}}}:late", 1, timeout_ms=60_000))

    stage.set_requests("none", a)
    stage.sleep(0.05)
    a.process.freeze()  # Both commands then run in one iteration.
    writer = stage.world.operator.spawn("writer", write)
    stage.sleep(0.005)
    stage.send(a, "EVAL", "for i = 1, 200 do redis.call('TIME') for j = 1, 100000 do end end", 0)
    a.process.thaw()
    a.machine.call_cost_ns *= 100
    while not a.data.scripting.running:
        stage.sleep(0.0001)
    a.process.freeze()
    stage.wait_for(lambda: is_primary(b) or is_primary(stage.nodes[2]))
    a.machine.call_cost_ns //= 100
    a.process.thaw()
    writer.join()
    if replies:
        raise Violation("lost-write", "a replaced primary has acknowledged a write")


@history({}, shards=1, replicas=5, is_sync=False)
def test_half_of_the_voters_keep_serving_after_an_election_that_cannot_be_won(stage: Stage) -> None:
    a, b, _, *others = stage.nodes
    stage.kill(*others)
    stage.force_failover(b)
    stage.wait_for(lambda: not a.core.health.ok)
    stage.wait_for(lambda: a.core.health.ok and not b.core.election.is_busy)
    stage.sleep(1)
    stage.kill(a)
    stage.start(a)
    stage.wait_for(lambda: a.is_ready and a.core.health.ok)


@history({}, is_sync=False)
def test_failed_election_does_not_delay_a_later_restart(stage: Stage) -> None:
    a, _, c, d = stage.nodes
    stage.isolate(a)
    stage.isolate(d)
    stage.force_failover(c)
    stage.wait_for(lambda: not c.core.election.is_busy)
    stage.heal()
    stage.sleep(2)
    stage.kill(a, c, d)
    stage.start(a)
    stage.wait_for(lambda: a.is_ready and a.core.health.ok)


def in_rebuild_check(old: str, new: str) -> Edit:
    return Edit("persistence.aof.manager:AppendOnlyFile._reject_until_rebuilt", old, new)


@history({"rejecting reads": in_rebuild_check(" or command.reads_keys", "")}, shards=1, is_sync=False)
def test_replica_is_promoted_and_crashes_before_it_has_rebuilt_its_aof(stage: Stage) -> None:
    a, b = stage.nodes
    stage.set_requests("reads", b)
    b.machine.can_fork = False
    stage.force_full_sync(b)
    stage.wait_for(lambda: b.data.append_only.is_waiting)
    stage.sleep(0.1)
    stage.send(b, "CLUSTER", "FAILOVER")
    stage.wait_for(lambda: is_primary(b) and not is_primary(a))
    stage.sleep(0.1)
    stage.kill(b)
    b.machine.can_fork = True
