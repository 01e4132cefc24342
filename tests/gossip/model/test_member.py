"""The ordering of member records."""

from itertools import product

import pytest
from pyredis_cluster.gossip.core import ClusterCore
from pyredis_cluster.gossip.model.effects import SlotsLost
from pyredis_cluster.gossip.model.member import NodeRecord
from pyredis_cluster.gossip.model.nodes_conf import load
from pyredis_cluster.gossip.model.position import Position

from tests.support.cores import Bench, of_type, record


def heard(version: int, **fields: object) -> NodeRecord:
    return record(1, version=version, boot=7, **fields)


def test_saved_record_beats_an_older_received_one() -> None:
    """The restarted node may be the only one that knows of a promotion."""
    saved = record(1, version=16, slots=1, config_epoch=144)
    assert saved.supersedes(heard(15, primary_id="2" * 40))
    assert not heard(15, primary_id="2" * 40).supersedes(saved)


def test_received_record_beats_a_saved_one_of_the_same_version() -> None:
    saved = record(1, version=16, hostname="z" * 200)
    assert heard(16).supersedes(saved)
    assert not saved.supersedes(heard(16))


def test_records_are_totally_ordered() -> None:
    records = [
        record(1, version=version, config_epoch=epoch, primary_id=primary_id, shard_id="1" * 40, boot=boot)
        for version, (epoch, primary_id), boot in product((5, 6, 7), ((3, ""), (9, ""), (0, "2" * 40)), (0, 7))
    ]
    beaten = [sum(one.supersedes(other) for other in records) for one in records]
    assert sorted(beaten) == [*range(len(records))]


@pytest.mark.parametrize(
    "claim",
    [
        {"config_epoch": 9, "slots": 3},
        {"config_epoch": 9, "claim_age": 6},
        {"final_position": Position(3, 3, 50)},
        {"shrink_position": Position(3, 3, 50)},
    ],
)
def test_node_with_an_old_nodes_conf_resumes_its_later_record(claim: dict[str, object]) -> None:
    saved = record(1, config_epoch=3, slots=1)
    earlier, restarted = Bench(saved).core, Bench(saved).core
    earlier.change_self(boot=7, **claim)
    for _ in range(100):
        restarted.change_self()
    assert earlier.myself.record.supersedes(restarted.myself.record)
    restarted.merge(earlier.myself.record)
    assert {name: getattr(restarted.myself.record, name) for name in claim} == claim


def test_node_with_an_old_nodes_conf_drops_the_keys_of_slots_that_it_has_released() -> None:
    saved = record(1, config_epoch=3, slots=0b11)
    earlier, restarted = Bench(saved).core, Bench(saved)
    earlier.change_self(boot=7, slots=0b01)
    restarted.core.merge(earlier.myself.record)
    assert of_type(restarted.effects(), SlotsLost) == [SlotsLost(0b10)]


def restart_from(nodes_conf: str) -> ClusterCore:
    saved = load(nodes_conf)
    return Bench(saved.records[saved.my_id], saved=saved).core


def test_old_nodes_conf_does_not_take_back_a_slot_under_any_config_epoch() -> None:
    """Node 1 has handed slot 0 to node 2 in epoch 4, and has forgotten that."""
    core = restart_from(Bench(record(1, config_epoch=3, slots=0b11), record(2, config_epoch=2), record(3)).core.dump())
    core.config_epoch.raise_epoch(20, claim_age=17)
    core = restart_from(core.dump())
    core.merge(record(2, version=9, config_epoch=4, slots=0b01))
    assert [owner.id for owner in core.slot_map.owners[:2]] == ["2" * 40, "1" * 40]


def test_conflicting_records_of_one_version_are_ordered() -> None:
    one, other = heard(3, port=1), heard(3, port=2)
    assert one.supersedes(other) is not other.supersedes(one)
