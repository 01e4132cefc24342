"""nodes.conf and CLUSTER NODES use Redis's format, and nodes.conf round-trips."""

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pyredis_cluster.gossip import admin
from pyredis_cluster.gossip.core import ClusterCore
from pyredis_cluster.gossip.model import slot_set
from pyredis_cluster.gossip.model.config import ClusterConfig
from pyredis_cluster.gossip.model.errors import CorruptedConfig
from pyredis_cluster.gossip.model.member import LEARNER, WITNESS
from pyredis_cluster.gossip.model.nodes_conf import load
from pyredis_cluster.gossip.model.position import Position

from tests.simulator.prng import Prng
from tests.support.cores import Bench, FakeReplication, record

REDIS_FILE = """\
07c37dfeb235213a872192d90877d0cd55635b91 127.0.0.1:30004@31004,,tls-port=0,shard-id=11c37dfeb235213a872192d90877d0cd55635b91 slave e7d1eecce10fd6bb5eb35b9f99a514335d9ba9ca 0 1426238317239 4 connected
e7d1eecce10fd6bb5eb35b9f99a514335d9ba9ca 127.0.0.1:30001@31001,host.example,nodename=one,shard-id=11c37dfeb235213a872192d90877d0cd55635b91 myself,master - 0 0 6 connected 0-5460 7000 [93-<-07c37dfeb235213a872192d90877d0cd55635b91] [77->-07c37dfeb235213a872192d90877d0cd55635b91]

vars currentEpoch 5 lastVoteEpoch 3
"""  # noqa: E501 - as redis-server writes it


def test_redis_file_loads() -> None:
    state = load(REDIS_FILE)
    mine = state.records["e7d1eecce10fd6bb5eb35b9f99a514335d9ba9ca"]
    assert state.my_id == mine.id
    assert (mine.ip, mine.port, mine.bus_port, mine.hostname) == ("127.0.0.1", 30001, 31001, "host.example")
    assert [*slot_set.ranges(mine.slots)] == [(0, 5460), (7000, 7000)]
    assert (state.current_epoch, state.last_vote_epoch) == (6, 3), "never below a node's own epoch"
    replica = state.records["07c37dfeb235213a872192d90877d0cd55635b91"]
    assert (replica.primary_id, replica.config_epoch) == (mine.id, 0)
    assert (state.importing, state.migrating) == ({93: replica.id}, {77: replica.id})


def test_witness_and_learner_flags_are_shown_and_saved_in_vars() -> None:
    bench = Bench(record(1, flags=WITNESS), record(2, flags=WITNESS | LEARNER), record(3))
    shown = bench.core.nodes_text(int).splitlines()
    assert " myself,master,witness - " in shown[0]
    assert " master,witness,learner - " in shown[1]
    text = bench.core.dump()
    kept = "".join(line for line in text.splitlines() if not line.startswith("vars"))
    assert "witness" not in kept and "learner" not in kept
    state = load(text)
    assert [entry.flags for entry in state.records.values()] == [WITNESS, WITNESS | LEARNER, 0]


ITSELF = "e7d1eecce10fd6bb5eb35b9f99a514335d9ba9ca 127.0.0.1:1@2 myself,master - 0 0 1 connected"
VARS = "vars currentEpoch 1 lastVoteEpoch 0"


def test_minimal_file_loads() -> None:
    assert load(f"{ITSELF}\n{VARS}\n").current_epoch == 1


@pytest.mark.parametrize(
    "text",
    [
        f"{ITSELF}\n{VARS}",
        f"{ITSELF}\n",
        f"{ITSELF[4:]}\n{VARS}\n",
        f"{ITSELF.replace('master', 'king')}\n{VARS}\n",
        f"{ITSELF} 0-16384\n{VARS}\n",
        f"{ITSELF.replace('@2', '@2,,wrong=1')}\n{VARS}\n",
        f"{ITSELF.replace('myself,', '')}\n{VARS}\n",
        f"{ITSELF}\n{ITSELF.replace('e7d1', '0000')}\n{VARS}\n",
        f"{ITSELF}\n{VARS} more\n",
    ],
)
def test_invalid_file_is_rejected(text: str) -> None:
    with pytest.raises(CorruptedConfig):
        load(text)


@given(st.text(alphabet="0af -,:@\n[]<>vars", max_size=120))
def test_arbitrary_text_loads_or_is_rejected(text: str) -> None:
    try:
        state = load(text)
    except CorruptedConfig:
        return
    assert state.my_id in state.records


def test_dump_round_trips() -> None:
    bench = Bench(
        record(1, slots=slot_set.range_mask(0, 99), config_epoch=4, hostname="a.b", human_nodename="one"),
        record(2, slots=slot_set.range_mask(100, 16383), config_epoch=5),
        record(3, primary_id="1" * 40, shard_id="1" * 40),
    )
    core = bench.core
    admin.set_slot_migrating(core, 7, "2" * 40)
    admin.set_slot_importing(core, 200, "2" * 40)
    core.merger.mark_failed(core.nodes["3" * 40], origin=True)
    core.view.last_vote_epoch = 4
    state = load(core.dump())
    again = ClusterCore(ClusterConfig(), state.records[state.my_id], Prng(2), 0.0, FakeReplication(), state)
    assert again.current_epoch == core.current_epoch
    assert again.view.last_vote_epoch == 4
    assert again.myself.record.version == core.myself.record.version + 1
    for node_id, node in core.nodes.items():
        other = again.nodes[node_id]
        assert (other.owned, other.failed, other.config_epoch) == (node.owned, node.failed, node.config_epoch)
        assert other.record.hostname == node.record.hostname
    assert again.slot_map.migrating[7].id == "2" * 40
    assert again.slot_map.importing[200].id == "2" * 40


def test_dump_shows_changes_and_a_snapshot_does_not() -> None:
    """Each change is one that the cached line of a member could miss."""
    bench = Bench(record(1, config_epoch=4), record(2, slots=1 | 2, config_epoch=5), record(3, primary_id="2" * 40))
    core = bench.core
    before, text = core.snapshot(), core.dump()
    core.merger.mark_failed(core.nodes["3" * 40], origin=True)
    core.merge(record(2, slots=1 | 2, config_epoch=6, version=2))
    admin.set_slot_node(core, 1, "1" * 40, keys=0, now_ms=bench.now_ms)
    admin.set_slot_migrating(core, 1, "2" * 40)
    assert before() == text
    mine, owner, replica, _ = core.dump().splitlines()
    assert " myself,master - 0 0 7 connected 1 [1->-" in mine
    assert owner.endswith(" master - 0 0 6 connected 0")
    assert replica.endswith(f" slave,fail {'2' * 40} 0 0 6 disconnected")


def test_cluster_nodes_has_redis_columns() -> None:
    bench = Bench(
        record(1, slots=slot_set.range_mask(0, 99) | 1 << 200, config_epoch=4),
        record(3, primary_id="1" * 40, hostname="replica.example"),
    )
    bench.hear_from(3)
    mine, replica = bench.core.nodes_text(int).splitlines()
    assert mine == f"{'1' * 40} 10.0.0.1:7000@17000 myself,master - 0 0 4 connected 0-99 200"
    assert re.fullmatch(f"{'3' * 40} 10.0.0.3:7000@17000,replica.example slave {'1' * 40} 0 1000 4 connected", replica)


def test_file_truncated_anywhere_is_rejected() -> None:
    text = Bench(record(1, slots=1), record(2)).core.dump()
    for end in range(1, len(text)):
        with pytest.raises(CorruptedConfig):
            load(text[:end])


def test_fields_that_redis_lacks_survive_a_restart() -> None:
    fields = {"zone": "eu:1", "promotion_epoch": 70_000, "final_position": Position(70_000, 70_001, 5)}
    loaded = load(Bench(record(1, **fields)).core.dump()).records[record(1).id]
    assert {name: getattr(loaded, name) for name in fields} == fields


@pytest.mark.parametrize(("suffix", "void_from"), [(":7", 7), pytest.param("", 0, id="0.3.0")])
def test_removal_loads(suffix: str, void_from: int) -> None:
    [entry] = load(f"{ITSELF}\n{VARS} removals 1:{record(2).id}:{record(3).id}:0{suffix}\n").removals
    assert entry == (1, record(2).id, record(3).id, 0, void_from)


def test_file_with_sentinel_shard_names_loads() -> None:
    text = Bench(record(1, slots=1)).core.dump()
    assert (
        load(f"{text.partition(' checksum')[0]} sentinelFlags {record(1).id}:1670b0000\n").records == load(text).records
    )


def test_no_flipped_bit_goes_unnoticed() -> None:
    data = Bench(record(1, slots=0b1110)).core.dump().encode()
    for bit in range(8 * len(data)):
        with pytest.raises(CorruptedConfig):
            load((int.from_bytes(data) ^ 1 << bit).to_bytes(len(data)).decode(errors="replace"))
