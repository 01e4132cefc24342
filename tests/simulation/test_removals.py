"""A removal reaches every member, and lasts until the node is invited again."""

from random import Random

import pytest
from pyredis_cluster.gossip import admin
from pyredis_cluster.gossip.membership import removals

from tests.simulator.cluster import Simulation
from tests.simulator.hosts import SimNode

from .test_elections import created, primaries


def forget(at: SimNode, node: SimNode) -> None:
    admin.forget(at.live_core(), node.id, at.clock())
    at.apply()


def force_failover(replica: SimNode) -> None:
    admin.failover(replica.live_core(), "force", replica.clock())
    replica.apply()


def invite(simulation: Simulation, at: SimNode, node: SimNode) -> None:
    admin.meet(at.live_core(), node.ip, 7000, None, at.clock())
    at.apply()
    simulation.run_until(lambda: node.id in at.live_core().nodes, 5000, "invited")


def expect_members(simulation: Simulation, members: list[SimNode]) -> None:
    def agree() -> bool:
        cores, ids = [node.live_core() for node in members if node.running], {node.id for node in members}
        return all(core.nodes.keys() == ids and core.view.digest == cores[0].view.digest for core in cores)

    simulation.run_until(agree, 20_000, "the same members")


def create(seed: int) -> tuple[Simulation, list[SimNode], list[SimNode]]:
    """Return a cluster with its three primaries and three replicas."""
    simulation = created(seed, 6, 1, replica_no_failover=True)
    owners = primaries(simulation)
    return simulation, owners, [node for node in simulation.nodes if node not in owners]


@pytest.mark.parametrize("seeds", [10, pytest.param(300, marks=pytest.mark.long)])
def test_members_follow_the_latest_command(seeds: int) -> None:
    for seed in range(seeds):
        rng, (simulation, owners, (absent, *replicas)) = Random(seed), create(seed)
        members = [*simulation.nodes]
        for _ in range(8):
            at, node = rng.choice(owners), rng.choice(replicas)
            (simulation.crash if absent.running else simulation.restart)(absent)
            for _ in range(rng.randint(1, 3)):
                if node in members:
                    forget(at, node)
                    members.remove(node)
                else:
                    invite(simulation, at, node)
                    members.append(node)
            expect_members(simulation, members)
        for action in (simulation.crash, simulation.restart):
            for node in simulation.nodes:
                action(node)
        simulation.run(3000)
        expect_members(simulation, members)


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("is_invited", [False, True])
def test_removals_by_a_removed_node_are_revoked(seed: int, is_invited: bool) -> None:
    simulation, owners, (removed, stale, other) = create(seed)
    [victim] = (node for node in owners if node.id == other.live_core().myself.primary_id)
    majority = [*owners, other]
    simulation.cut([removed, stale], majority, 60_000)
    simulation.cut(majority, [removed, stale], 60_000)
    simulation.run(5000)
    forget(victim, removed)
    forget(removed, victim)
    simulation.run(2000)
    assert victim.id not in stale.live_core().nodes
    simulation.heal()
    if is_invited:
        invite(simulation, other, removed)
    for _ in range(300):
        simulation.run(10)
        assert all(victim.id in node.live_core().nodes for node in majority)
    expect_members(simulation, simulation.nodes if is_invited else [*majority, stale])


@pytest.mark.parametrize("seeds", [10, pytest.param(300, marks=pytest.mark.long)])
def test_members_agree_on_a_removal_that_races_with_a_promotion(seeds: int) -> None:
    for seed in range(seeds):
        rng, (simulation, owners, (replica, *_)) = Random(seed), create(seed)
        author, delay_ms = rng.choice(owners), rng.choice([rng.uniform(0, 10), 3000])
        simulation.cut([author], simulation.nodes, delay_ms)
        forget(author, replica)
        force_failover(replica)
        simulation.run(delay_ms + 10_000)
        stays = replica.id in author.live_core().nodes
        assert stays or delay_ms < 3000, seed
        members = [node for node in simulation.nodes if stays or node is not replica]
        expect_members(simulation, members)
        assert all(node.live_core().health.ok for node in members), seed


@pytest.mark.parametrize("away_ms", [3000, 60_000])
@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("author_role", ["primary", "replica"])
def test_removal_by_a_member_that_is_cut_off_spares_the_elected_primary(
    author_role: str, size: int, away_ms: int
) -> None:
    simulation = created(0, size, size - 1, replica_no_failover=True)
    [primary] = primaries(simulation)
    promoted, other, *_ = (node for node in simulation.nodes if node is not primary)
    author = primary if author_role == "primary" else other
    simulation.cut([author], simulation.nodes, 5000 + away_ms)
    simulation.cut(simulation.nodes, [author], 5000 + away_ms)
    simulation.run(5000)
    forget(author, promoted)
    force_failover(promoted)
    simulation.run(away_ms + 10_000)
    expect_members(simulation, simulation.nodes)
    assert promoted.served


def test_majority_that_was_given_up_stays_removed_whatever_it_elects() -> None:
    simulation, _, (promoted, shared, _) = create(0)
    primary_ids = {node.live_core().myself.primary_id for node in (promoted, shared)}
    minority = [node for node in simulation.nodes if node.id in primary_ids]
    given_up = [node for node in simulation.nodes if node not in (*minority, shared)]
    simulation.cut(minority, [*given_up, shared], 60_000)
    simulation.cut([*given_up, shared], minority, 60_000)
    simulation.run(5000)
    minority[0].live_core().config.allow_data_loss = True
    for node in given_up:
        forget(minority[0], node)
    force_failover(promoted)
    simulation.run(2000)
    assert shared.live_core().nodes[promoted.id].owned
    simulation.heal()
    expect_members(simulation, [*minority, shared])


@pytest.mark.parametrize("limit", [1, 2])
def test_latest_removals_reach_absent_and_new_members(limit: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(removals, "REMOVALS_MAX", limit)
    simulation, owners, (first, second, stale) = create(1)
    forget(second, first)
    expect_members(simulation, [*owners, second, stale])
    simulation.crash(first)
    simulation.crash(stale)
    forget(owners[0], second)
    new = simulation.add_node()
    simulation.restart(new)
    new.live_core().removals.set_removed(owners[1].id, is_removed=True)  # In an earlier cluster.
    invite(simulation, owners[0], new)
    simulation.restart(stale)
    expect_members(simulation, [*owners, stale, new])
    simulation.crash(new)
    simulation.restart(new)
    assert [*new.live_core().removals.entries] == [first.id, second.id][-limit:]


def test_member_that_missed_a_removal_and_that_of_its_author_applies_both() -> None:
    simulation, owners, (first, second, stale) = create(1)
    simulation.cut(simulation.nodes, [stale], 100)
    forget(second, first)
    simulation.run(101)
    for node in simulation.nodes:
        node.live_core().outbox.rumors.clear()
    forget(owners[0], second)
    expect_members(simulation, [*owners, stale])


def test_replica_drops_its_removed_primary_after_a_takeover() -> None:
    simulation, owners, (replica, other, _) = create(1)
    [primary] = (node for node in owners if node.id == replica.live_core().myself.primary_id)
    simulation.crash(primary)
    forget(other, primary)
    simulation.run(1000)
    assert simulation.operator.fail_over(replica, "takeover")
    expect_members(simulation, [node for node in simulation.nodes if node is not primary])
