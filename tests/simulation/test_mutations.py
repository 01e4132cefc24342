"""The simulator's checks detect each deliberately broken rule of the core within a few seeds.

Each mutation has a *drive*: a short run that exposes it. The unmodified core passes the same runs.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from itertools import permutations
from typing import Any

import pytest
from pyredis_cluster.gossip import admin
from pyredis_cluster.gossip.core import ClusterCore
from pyredis_cluster.gossip.detection.convergence import ConvergenceCheck
from pyredis_cluster.gossip.detection.detector import Detector
from pyredis_cluster.gossip.failover.election import Election
from pyredis_cluster.gossip.membership.join import Membership
from pyredis_cluster.gossip.membership.replay_protection import ReplayProtection
from pyredis_cluster.gossip.model import slot_map as slotmap
from pyredis_cluster.gossip.model.config import ClusterConfig
from pyredis_cluster.gossip.model.effects import Effect, Persist, Send
from pyredis_cluster.gossip.model.messages import Evidence, Kind
from pyredis_cluster.gossip.ownership.ballot import Ballot
from pyredis_cluster.gossip.ownership.voting import Voter
from pyredis_cluster.gossip.recovery import rule
from pyredis_cluster.gossip.recovery.copies import Copies
from pyredis_cluster.gossip.state.clock import Clock
from pyredis_cluster.gossip.state.outbox import Outbox

from tests.simulator.cluster import Simulation
from tests.simulator.faults import Faults
from tests.simulator.hosts import SimNode
from tests.simulator.moves import SlotMove

pytestmark = pytest.mark.exhaustive

SEEDS = range(1, 9)
SLOW_MS = 300.0
"""Slower than a failover, but within the election timeout."""
LATE_MS = 800.0
"""Beyond the election timeout."""
MOVED = (1 << 100) - 1
Patch = pytest.MonkeyPatch


# Drives


def duel(seed: int) -> None:
    """Let two replicas that cannot reach each other compete over a slow network."""
    simulation = rivals(seed, SLOW_MS)
    simulation.run(3000)
    run_until_stable(simulation)


def duel_with_late_answers(seed: int) -> None:
    """Run a duel in which votes arrive after the election has timed out."""
    with Patch.context() as patch:
        patch.setattr(Clock, "record_round_trip", lambda *_: None)  # Otherwise the next election would wait for them.
        simulation = rivals(seed, LATE_MS)
        simulation.run(5000)
    run_until_stable(simulation)


def duel_among_restarts(seed: int) -> None:
    """Run a duel in which each voter restarts right after voting."""
    simulation = rivals(seed, SLOW_MS)

    def restart(node: SimNode) -> None:
        simulation.crash(node)
        simulation.restart(node)

    def tap(node: SimNode, effects: list[Effect]) -> list[Effect]:
        if any(isinstance(effect, Send) and effect.message.kind == Kind.AUTH_ACK for effect in effects):
            simulation.at(simulation.now_ms + 1, restart, node)
        return effects

    simulation.tap = tap
    simulation.run(3000)
    simulation.tap = None
    run_until_stable(simulation)


def rivals(seed: int, delay_max_ms: float) -> Simulation:
    simulation = Simulation(seed, 6, 2)
    simulation.create()
    first = simulation.nodes[0]
    both = [node for node in simulation.nodes if node.core is not None and node.core.myself.primary_id == first.id]
    simulation.delays_ms = (0.1, delay_max_ms)
    for near, far in permutations(both):
        simulation.cut([near], [far], 3000)
    simulation.crash(first)
    return simulation


def run_until_stable(simulation: Simulation) -> None:
    simulation.delays_ms = (0.1, 1)
    simulation.heal()
    for node in simulation.nodes:
        simulation.restart(node)
    simulation.run_until(simulation.is_healthy, 20_000, "recovered")


def staggered_false_refusals(seed: int) -> None:
    """Give each observer in turn a false refusal, and lose its withdrawal of the report."""
    simulation = Simulation(seed, 6, 1)
    simulation.create()
    victim, *observers = simulation.nodes
    for observer in observers:
        refuse_falsely(observer, victim)
        simulation.cut([observer], [other for other in observers if other is not observer], 100)
        simulation.run(5000)
    assert not simulation.report.promotions


def replayed_reports(seed: int) -> None:
    """Give each observer a false refusal, and then replay all the withdrawn reports at once."""
    simulation = Simulation(seed, 6, 1)
    simulation.create()
    victim, *observers = simulation.nodes
    heard: list[tuple[SimNode, Send]] = []

    def tap(node: SimNode, effects: list[Effect]) -> list[Effect]:
        sends = [effect for effect in effects if isinstance(effect, Send) and effect.message.kind == Kind.REPORT]
        heard.extend((node, send) for send in sends if send.message.body[2] != Evidence.CLEAR)
        return effects

    simulation.tap = tap
    for observer in observers:
        refuse_falsely(observer, victim)
        simulation.run(5000)
    assert heard
    for source, send in heard:
        simulation.network.deliver(simulation.by_ip[send.address[0]], source.address, send.message)
    simulation.run(1000)


def refuse_falsely(observer: SimNode, victim: SimNode) -> None:
    """Deliver two false refusals from `victim` to `observer`."""
    assert observer.core is not None
    for _ in range(2):
        observer.core.on_refused(victim.address, observer.core.detector.last_probe, observer.clock())
        observer.apply()


def forget_one(seed: int) -> None:
    """Forget a member on one node, with packet loss."""
    simulation = Simulation(seed, 6, 1)
    simulation.create()
    simulation.network.set_faults(Faults(loss=0.05))
    first, *others, gone = simulation.nodes
    assert first.core is not None
    admin.forget(first.core, gone.id, first.clock())
    first.apply()
    members = [first, *others]
    simulation.run_until(lambda: not any(knows(node, gone) for node in members), 5000, "forgotten")
    simulation.run(2000)
    assert not any(knows(node, gone) for node in members), "the forgotten one is back"


def knows(node: SimNode, other: SimNode) -> bool:
    return node.core is not None and other.id in node.core.nodes


def return_late(seed: int) -> None:
    """Restart replaced primaries with their old claims."""
    simulation = Simulation(seed, 6, 1)
    simulation.create()
    for replaced, old in enumerate(simulation.nodes[:3], 1):
        simulation.run(1000)
        simulation.crash(old)
        simulation.run_until(lambda: simulation.report.promotions >= replaced, 5000, "failed over")  # noqa: B023
        run_until_stable(simulation)
        assert old.core is not None
        assert not old.core.myself.is_primary, "the old primary took its slots back"


def claim_missed(seed: int) -> None:
    """Isolate the source just as all others learn of the claim."""
    simulation, source, target = start_handoff(seed)
    simulation.cut(simulation.nodes, [source], 6000)
    simulation.run(0.4)
    simulation.cut([source], simulation.nodes, 6000)
    simulation.run(6000)
    run_until_stable(simulation)
    assert target.served & MOVED == MOVED


def start_handoff(seed: int) -> tuple[Simulation, SimNode, SimNode]:
    """Return a cluster without replicas in the middle of a handoff, with the source and the target."""
    simulation = Simulation(seed, 5, 0, ClusterConfig(require_full_coverage=False))
    simulation.delays_ms = simulation.move_step_ms = (0.5, 0.5)
    simulation.create()
    simulation.run(2000)
    source, target = simulation.nodes[:2]
    move = SlotMove(simulation, source, target, MOVED)
    assert move.start(stream_ms=0.0)
    while not move.is_handing_off:
        simulation.run(0.1)
    simulation.run(0.1)
    return simulation, source, target


def start_trio(seed: int) -> tuple[Simulation, SimNode, SimNode, SimNode]:
    """Return a cluster with a primary and its two replicas, which have known each other for a while."""
    simulation = Simulation(seed, 3, 2)
    simulation.create()
    simulation.run(3500)
    return simulation, *simulation.nodes


def restart_behind_damaged_replicas(seed: int) -> None:
    """Restart a primary from an old snapshot after its replicas have failed to apply a command."""
    simulation, primary, *replicas = start_trio(seed)
    simulation.crash(primary)
    for replica in replicas:
        replica.data = replica.data._replace(is_partial=True)
    primary.lose_writes(10)
    run_until_stable(simulation)


def kill_primary_of_a_full_replica(seed: int) -> None:
    """Kill an idle primary, one of whose replicas has a full disk."""
    simulation, primary, full, _ = start_trio(seed)
    primary.is_writing = False
    full.set_disk_full(True)
    simulation.run(3500)
    simulation.crash(primary)
    simulation.run_until(lambda: simulation.report.promotions > 0, 5000, "failed over")
    assert not full.live_core().myself.is_primary, "elected with a full disk"


# Mutations


def never_elect_a_damaged_replica(patch: Patch) -> None:
    patch.setattr(Copies, "_may_stand", lambda self: not self._replication.has_partial_transaction())


def ignore_disk_health(patch: Patch) -> None:
    rank = rule._rank
    patch.setattr(rule, "_rank", lambda copy: rank(replace(copy, is_healthy=True)))


def vote_twice(patch: Patch) -> None:
    patch.setattr(Voter, "_may_vote", lambda self, *args, **kwargs: True)
    patch.setattr(Voter, "is_epoch_open", lambda self, epoch: True)


def skip_the_persist(patch: Patch) -> None:
    patch.setattr(Outbox, "persist", lambda self, durable=True: self.persist_lazily())


def persist_last(patch: Patch) -> None:
    take_effects = ClusterCore.take_effects

    def reordered(core: ClusterCore) -> list[object]:
        return sorted(take_effects(core), key=lambda effect: isinstance(effect, Persist))

    patch.setattr(ClusterCore, "take_effects", reordered)


def forget_votes_over_a_restart(patch: Patch) -> None:
    patch.setattr(Voter, "is_epoch_open", lambda self, epoch: epoch not in self._votes)
    patch.setattr(Voter, "can_vote", lambda self: True)


def promote_without_majority(patch: Patch) -> None:
    def count(election: Election, ballot: Ballot, primary: Any) -> None:
        election._roles.promote(ballot.epoch, votes=None, claim_epoch=ballot.epoch, may_drop_tail=True)

    patch.setattr(Election, "_count", count)


def count_votes_of_other_epochs(patch: Patch) -> None:
    on_ack = Election.on_ack

    def any_epoch(election: Election, sender: Any, message: Any) -> None:
        if election.is_standing:
            message.body = (election._state.ballot.epoch, False)
        on_ack(election, sender, message)

    patch.setattr(Election, "on_ack", any_epoch)


def count_stale_reports(patch: Patch) -> None:
    patch.setattr(Detector, "report_count", lambda self, subject: len(subject.reports))


def accept_replays(patch: Patch) -> None:
    patch.setattr(ReplayProtection, "check_fresh", staticmethod(lambda sender, sequence: None))


def forget_without_an_entry(patch: Patch) -> None:
    patch.setattr(Membership, "forget", lambda self, node: self._merger.remove_node(node))


def ignore_epochs_in_claims(patch: Patch) -> None:
    def by_id(slots: int, nodes: Any) -> Any:
        claims = {}
        for node in sorted((node for node in nodes if node.is_primary), key=lambda node: node.id):
            claims[node] = node.record.slots & slots
            slots &= ~claims[node]
        return claims

    patch.setattr(slotmap, "_strongest_claims", by_id)


def tick_in_a_busy_loop(patch: Patch) -> None:
    patch.setattr(ConvergenceCheck, "deadline_ms", lambda self: self._clock.now_ms)


@dataclass(frozen=True)
class Case:
    mutation: Callable[[Patch], None]
    drive: Callable[[int], None]
    caught_by: str


CASES = [
    Case(vote_twice, duel, "a second vote in epoch"),
    Case(skip_the_persist, duel, "sent before it was saved"),
    Case(persist_last, duel, "sent before it was saved"),
    Case(forget_votes_over_a_restart, duel_among_restarts, "a second vote in epoch"),
    Case(promote_without_majority, duel, "votes won epoch|promoted with"),
    Case(count_votes_of_other_epochs, duel_with_late_answers, "votes won epoch|promoted with"),
    Case(count_stale_reports, staggered_false_refusals, "as FAIL on . fresh reports"),
    Case(accept_replays, replayed_reports, "as FAIL on . fresh reports"),
    Case(forget_without_an_entry, forget_one, "forgotten"),
    Case(ignore_epochs_in_claims, return_late, "took its slots back|not recovered"),
    Case(tick_in_a_busy_loop, claim_missed, "is in a busy loop"),
    Case(never_elect_a_damaged_replica, restart_behind_damaged_replicas, "not recovered"),
    Case(ignore_disk_health, kill_primary_of_a_full_replica, "elected with a full disk"),
]
DRIVES = list(dict.fromkeys(case.drive for case in CASES))


@pytest.mark.parametrize("drive", DRIVES, ids=lambda drive: drive.__name__)
def test_unmodified_core_passes(drive: Callable[[int], None]) -> None:
    for seed in SEEDS:
        drive(seed)


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.mutation.__name__)
def test_mutation_is_detected(case: Case, monkeypatch: Patch) -> None:
    def run_seeds() -> None:
        for seed in SEEDS:
            case.drive(seed)

    case.mutation(monkeypatch)
    with pytest.raises(AssertionError, match=case.caught_by):
        run_seeds()
