"""Rendering the status table, slot map, findings and sizes."""

import io
from dataclasses import replace

import pytest
from pyredis_cluster.admin.connections import Access, AdminConnection
from pyredis_cluster.admin.topology import Member, Topology, UnreachableNode, parse_cluster_nodes
from pyredis_cluster.diagnostics.check import FindingGroup, format_slots
from pyredis_cluster.diagnostics.render import (
    format_bytes,
    format_count,
    render_findings,
    render_slot_map,
    render_status,
)
from pyredis_cluster.diagnostics.status import ClusterStatus, NodeStatus, ShardStatus, gather_status
from rich.console import Console, RenderableType

ID_A, ID_B, ID_C = ("a" * 40, "b" * 40, "c" * 40)


def printed(renderable: RenderableType, width: int = 120) -> str:
    console = Console(file=io.StringIO(), width=width)
    console.print(renderable)
    assert isinstance(console.file, io.StringIO)
    return console.file.getvalue()


def node(address: str, role: str = "primary") -> NodeStatus:
    return NodeStatus("a" * 40, address, role, "ok", 1, 100, None, 1234, 2048, 5, 1)


def shard(*ranges: tuple[int, int], open_slot: int | None = None) -> ShardStatus:
    return ShardStatus(node("127.0.0.1:7000"), (), ranges, {open_slot: "x"} if open_slot is not None else {}, {})


def test_the_slot_map_shows_mixed_open_and_uncovered_cells() -> None:
    text = render_slot_map([shard((0, 99)), shard((100, 8191), open_slot=200), shard((8192, 16000))]).plain
    rows = [line.split()[1] for line in text.strip().splitlines()[:4]]
    assert rows[0] == "█▒█◆" + "█" * 60
    assert rows[1] == "█" * 64
    assert rows[3] == "█" * 58 + "·" * 6


def _member(line: str, info: dict[str, str], state: str = "ok") -> Member:
    views = {view.node_id: view for view in parse_cluster_nodes(line)}
    myself = next(view for view in views.values() if "myself" in view.flags)
    assert myself.address is not None
    return Member(AdminConnection(myself.address, Access()), views, {"cluster_state": state}, info)


def _cluster(replica_info: dict[str, str]) -> Topology:
    primary_line = f"{ID_A} 127.0.0.1:7000@17000 myself,master - 0 0 3 connected 0-16383"
    replica_line = f"{ID_B} 127.0.0.1:7001@17001 myself,slave {ID_A} 0 0 3 connected"
    primary_info = {"master_repl_offset": "500", "db0": "keys=12,expires=0,avg_ttl=0", "used_memory": "1048576"}
    return Topology({ID_A: _member(primary_line, primary_info), ID_B: _member(replica_line, replica_info)})


def test_replica_lag_is_the_offset_difference() -> None:
    status = gather_status(_cluster({"master_link_status": "up", "slave_repl_offset": "440"}))
    assert status.state == "ok"
    assert status.shards[0].replicas[0].lag_bytes == 60
    assert status.shards[0].primary.keys == 12


def test_a_cluster_with_a_replica_out_of_sync_is_degraded() -> None:
    status = gather_status(_cluster({"master_link_status": "down"}))
    assert status.state == "degraded"
    assert status.shards[0].replicas[0].state == "not in sync"


def test_unreachable_primary_is_shown_with_its_slots_and_fails_the_cluster() -> None:
    view = parse_cluster_nodes(f"{ID_C} 127.0.0.1:7002@17002 master,fail - 0 0 4 connected 0-9")[0]
    other = _member(f"{ID_A} 127.0.0.1:7000@17000 myself,master - 0 0 3 connected 10-16383", {})
    status = gather_status(Topology({ID_A: other}, {ID_C: UnreachableNode(view, "refused")}))
    assert status.state == "fail"
    assert status.slots_covered == 16374
    assert status.shards[1].primary.state == "failed"
    assert status.shards[1].ranges == ((0, 9),)
    text = printed(render_status(status))
    assert "16374 of 16384 slots served by 1 shard " in text
    assert "127.0.0.1:7002 is unreachable and owns 10 slots" in text
    assert "1 of 2 nodes are reachable: a failover needs a majority" in text
    assert " 0 ·" in text


def test_the_status_fits_eighty_columns_without_wrapping_an_address() -> None:
    status = ClusterStatus("ok", 16384, 3, (shard((0, 16383)),))
    assert "127.0.0.1:7000" in printed(render_status(status), width=80)


def test_findings_name_problems_and_warnings() -> None:
    groups = [
        FindingGroup("a", "problem", ["slot 1 is open"], "Fix it."),
        FindingGroup("b", "warning", ["no replica"], ""),
    ]
    text = printed(render_findings(groups))
    assert "remedy Fix it. [a]" in text
    assert "problem  slot 1 is open" in text
    assert "warning  no replica" in text


def test_healthy_cluster_is_reported_as_ok() -> None:
    assert "all slots covered" in printed(render_findings([]))


def test_long_slot_lists_are_truncated() -> None:
    assert format_slots([1, 2, 3, 7]) == "1-3 7"
    assert format_slots(list(range(0, 40, 2))) == "0 2 4 6 8 10 12 14 and 12 more"


@pytest.mark.parametrize(
    ("size", "text"), [(None, "-"), (0, "0B"), (1023, "1023B"), (1536, "1.5K"), (3 << 30, "3.0G"), (5 << 40, "5.0T")]
)
def test_sizes_are_short(size: int | None, text: str) -> None:
    assert format_bytes(size) == text


def test_counts_have_separators() -> None:
    assert format_count(1234567) == "1,234,567"


def test_bus_summary_names_its_problems() -> None:
    topology = _cluster({"master_link_status": "up", "slave_repl_offset": "440"})
    base = {"cluster_state": "ok", "cluster_stats_promotions": "1", "cluster_stats_messages_dropped_tag": "3"}
    failover = f"kind=automatic,primary={ID_C},epoch=7,votes=4"
    for node_id, more in (
        (ID_A, {"cluster_last_failover": f"{failover},at=1700000000000,suspected=0.0,elected=6.1"}),
        (
            ID_B,
            {
                "cluster_last_failover": f"{failover},at=1600000000000,suspected=0.0",
                "cluster_bus_tcp_port": "retrying",
                "cluster_stats_probe_rtt_p99_ms": "12.345",
            },
        ),
    ):
        topology.members[node_id] = replace(topology.members[node_id], cluster_info=base | more)
    status = gather_status(topology)
    assert status.bus is not None
    assert status.bus.dropped == {"tag": 6}
    assert (status.bus.promotions, status.bus.rtt_p99_ms) == (2, 12.345)
    assert status.bus.last_failover is not None
    assert status.bus.last_failover.stages == {"suspected": 0.0, "elected": 6.1}
    text = printed(render_status(status), width=200)
    assert "last failover   automatic, 127.0.0.1:7000 for cccccccc, epoch 7" in text
    assert "ms: suspected 0.0, elected 6.1" in text
    assert "bus port of 127.0.0.1:7001 is in use" in text


def test_the_hottest_slots_and_nodes_with_slow_commands_are_named() -> None:
    topology = _cluster({"master_link_status": "up", "slave_repl_offset": "440"})
    primary = topology.members[ID_A]
    info = {**primary.info, "cluster_hot_slots": "866=2000000,12=7000"}
    topology.members[ID_A] = replace(primary, info=info)
    status = gather_status(topology, slow_commands={"127.0.0.1:7001": 2})
    assert [(hot.slot, hot.cpu_us) for hot in status.hot_slots] == [(866, 2000000), (12, 7000)]
    text = printed(render_status(status), width=200)
    assert "hottest slots   866 on 127.0.0.1:7000 (2,000.0 ms), 12 on 127.0.0.1:7000 (7.0 ms)" in text
    assert "slow commands   127.0.0.1:7001 (2): see SLOWLOG GET" in text


def test_status_shows_use_of_the_tightest_memory_limit() -> None:
    info = {"container_memory_limit": "1000", "used_memory_rss": "900", "maxmemory": "0", "used_memory": "450"}
    for maxmemory, told in (("0", "90 % of its container limit of 1000B"), ("500", "90 % of its maxmemory of 500B")):
        text = printed(render_status(gather_status(_cluster(info | {"maxmemory": maxmemory}))))
        assert f"127.0.0.1:7001 is at {told}" in text
        assert "7000 is at" not in text
