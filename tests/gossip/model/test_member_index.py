"""The cached views of the members."""

from dataclasses import replace
from typing import Any

from pyredis_cluster.gossip.model.member import LEARNER, ClusterNode
from pyredis_cluster.gossip.model.member_index import MemberIndex

from tests.simulator.prng import Prng
from tests.support.cores import address, record


def made(count: int) -> tuple[dict[str, ClusterNode], MemberIndex]:
    nodes = {node.id: node for node in (ClusterNode(record(number)) for number in range(1, count + 1))}
    return nodes, MemberIndex(nodes)


def test_pick_returns_distinct_matching_members() -> None:
    nodes, roster = made(15)
    wanted = set(list(nodes)[:5])
    for seed in range(50):
        picked = [node.id for node in roster.pick(Prng(seed), 3, lambda node: node.id in wanted)]
        assert len(set(picked)) == 3
        assert wanted.issuperset(picked)


def test_pick_returns_all_matches_if_there_are_too_few() -> None:
    nodes, roster = made(15)
    assert {node.id for node in roster.pick(Prng(1), 20, lambda node: True)} == set(nodes)
    assert roster.pick(Prng(1), 3, lambda node: False) == []


def test_successors_wrap_around_in_id_order() -> None:
    _, roster = made(4)
    assert [node.id[0] for node in roster.successors("3" * 40)] == ["4", "1", "2"]


def change(roster: MemberIndex, node: ClusterNode, **fields: Any) -> None:
    before, node.record = node.record, replace(node.record, **fields)
    roster.on_record_changed(node, before)


def test_learners_vote_only_if_there_are_no_other_members() -> None:
    nodes, roster = made(2)
    first, second = nodes.values()
    assert roster.voter_ids() is nodes
    change(roster, second, flags=LEARNER)
    assert roster.voters() == [first]
    assert roster.voter_ids() == {first.id: first}
    change(roster, first, flags=LEARNER)
    assert roster.voters() == [first, second]


def test_replica_lists_follow_role_changes() -> None:
    nodes, roster = made(4)
    moving, leaving = nodes["3" * 40], nodes["4" * 40]
    for node, primary in ((moving, 1), (leaving, 1)):
        change(roster, node, primary_id=record(primary).id)
    assert roster.replicas_of("1" * 40) == [moving, leaving]
    assert [node.id[0] for node in roster.without_replicas()] == ["2"]
    roster.on_leave(nodes.pop("4" * 40))
    change(roster, moving, primary_id="2" * 40)
    assert roster.replicas_of("1" * 40) == []
    assert [node.id[0] for node in roster.without_replicas()] == ["1"]
    assert roster.replicas_of("2" * 40) == [moving]


def test_removed_member_disappears_from_the_views() -> None:
    nodes, roster = made(3)
    assert len(roster.members()) == 3
    roster.on_leave(nodes.pop("2" * 40))
    assert [node.id[0] for node in roster.members()] == ["1", "3"]
    assert [node.id[0] for node in roster.successors("1" * 40)] == ["3"]


def test_address_lookup_follows_address_changes() -> None:
    nodes, roster = made(3)
    assert roster.at(address(2)) is nodes["2" * 40]
    nodes["2" * 40].record = record(2, ip="10.9.9.9")
    assert roster.at(address(2)) is None
    assert roster.at(("10.9.9.9", 17000)) is nodes["2" * 40]
