"""CLUSTER SETSLOT moves a whole slot with the atomic job, unless `cluster-migrate-key-by-key` is set."""

from collections.abc import Callable

import pytest
from pyredis_cluster.client.sync.client import ClusterClient
from pyredis_cluster.errors import NodeRefused, NodeUnreachable
from pyredis_cluster.gossip.model.messages import Kind
from pyredis_cluster.gossip.model.slots import key_slot, pinned_slot_of

from tests.simulator.nodes.checks import fix_open_slots, has_open_slots
from tests.simulator.nodes.datagrams import drop_kinds
from tests.simulator.nodes.faults.operations import SETSLOT_TIMEOUT_MS
from tests.simulator.nodes.script import KEY_BY_KEY, read_set_aside, settle, wait_for
from tests.simulator.nodes.stage import Stage
from tests.simulator.nodes.world import Node, World
from tests.support.simulated import simulated

SLOT = key_slot(b"b")
CLUSTER = {"topology": "cluster", "shards": 3, "persistence": "always"}
DATABASES = {"cluster-databases": 3, "cluster-unsharded-databases": 1}

in_both_modes = pytest.mark.parametrize("is_sync", [True, False], ids=["sync", "async"])


def build_setslot(action: str, other: Node | None = None, slot: int = SLOT) -> list[object]:
    return ["CLUSTER", "SETSLOT", slot, action, *([other.core.myself.id] if other else [])]


def set_slot(node: Node, action: str, other: Node | None = None, slot: int = SLOT) -> None:
    assert node.call(*build_setslot(action, other, slot), timeout_ms=SETSLOT_TIMEOUT_MS) == b"OK"


def open_slot(source: Node, target: Node, slot: int = SLOT) -> None:
    set_slot(target, "IMPORTING", source, slot)
    set_slot(source, "MIGRATING", target, slot)


def send(node: Node, *commands: list[object]) -> list[object]:
    with node.connect() as connection:
        return connection.pipeline(commands, 10_000)


def list_marks(node: Node) -> list[str]:
    return [word[: word.index("-") + 3] for word in node.call("CLUSTER", "NODES").decode().split() if word[0] == "["]


def require_redirect(node: Node, code: str, owner: Node) -> None:
    with pytest.raises(NodeRefused, match=f"{code} {SLOT} {owner.address.host}:{owner.address.port}"):
        node.call("GET", "b")


def start_stalled_move(world: World, source: Node, target: Node, during: Callable[[], None]) -> None:
    """Let a client start a move and disconnect, and call `during` while the job waits for its epoch."""
    source.call("SET", "b", "value")
    set_slot(target, "IMPORTING", source)
    with world.network.filter_datagrams(drop_kinds([Kind.EPOCH_REQUEST])):
        with pytest.raises(NodeUnreachable):
            source.call(*build_setslot("MIGRATING", target), timeout_ms=100)
        assert target.data.keyspace.count_in_slot(SLOT)
        during()


@in_both_modes
@simulated(**CLUSTER, directives=DATABASES)
def test_source_answers_ask_until_setslot_node(world: World, is_sync: bool) -> None:
    source, target, bystander = world.nodes[:3]
    send(source, ["SET", "b", "first"], ["SELECT", 2], ["SET", "b", "second"])
    for _ in range(2):
        open_slot(source, target)
        assert not source.data.keyspace.count_in_slot(SLOT)
        require_redirect(source, "ASK", target)
    assert (list_marks(source), list_marks(target)) == ([f"[{SLOT}->-"], [])
    assert send(target, ["ASKING"], ["GET", "b"], ["SELECT", 2], ["GET", "b"])[1::2] == [b"first", b"second"]
    for node in (target, source, bystander) * 2:
        set_slot(node, "NODE", target)
    require_redirect(source, "MOVED", target)
    assert not has_open_slots(world)
    with pytest.raises(NodeRefused, match="not the owner"):
        set_slot(source, "MIGRATING", target)


@in_both_modes
@simulated(**CLUSTER, directives=DATABASES)
def test_unsharded_database_moves_with_its_slot(world: World, is_sync: bool) -> None:
    (source, target), slot = world.nodes[:2], pinned_slot_of(1)
    send(source, ["SELECT", 1], ["MSET", "a", 1, "b", 2])
    open_slot(source, target, slot)
    script = ["SELECT", 1], ["EVAL", "return redis.call('MGET', 'a', 'b')", 0]
    assert str(send(source, *script)[1]).startswith(f"ASK {slot} ")
    assert send(target, *script)[1] == [b"1", b"2"]


@in_both_modes
@simulated(**CLUSTER, directives=DATABASES)
def test_importing_lets_no_key_in(world: World, is_sync: bool) -> None:
    source, target = world.nodes[:2]
    source.call("SET", "b", "value")
    set_slot(target, "IMPORTING", source)
    assert list_marks(target) == [f"[{SLOT}-<-"]
    assert "MOVED" in str(send(target, ["ASKING"], ["SET", "b", "other"])[1])
    with pytest.raises(NodeRefused):
        source.call("MIGRATE", target.address.host, target.address.port, "b", 0, 1000)
    with pytest.raises(NodeRefused, match="still holds 1 keys"):
        set_slot(target, "NODE", target)
    set_slot(target, "STABLE")
    assert (list_marks(target), source.call("GET", "b")) == ([], b"value")


@in_both_modes
@simulated(**CLUSTER, directives=DATABASES)
def test_migrating_waits_in_a_pipeline_and_fails_where_it_cannot_wait(world: World, is_sync: bool) -> None:
    source, target = world.nodes[:2]
    migrating = build_setslot("MIGRATING", target)
    [[in_transaction]] = send(source, ["MULTI"], migrating, ["EXEC"])[2:]
    [in_script] = send(source, ["EVAL", "return redis.call(unpack(ARGV))", 0, *migrating])
    assert "transaction or a script" in str(in_transaction) and "script" in str(in_script)
    assert "timeout is negative" in str(send(source, [*migrating, "TIMEOUT", -1]))
    assert not source.data.migrations.jobs()
    written, moved, read = send(source, ["SET", "b", 1], [*migrating, "TIMEOUT", 1], ["GET", "b"])
    assert (written, moved, str(read)[:3]) == (b"OK", b"OK", "ASK")


@in_both_modes
@simulated(**CLUSTER, directives=DATABASES)
def test_bundled_client_works_while_the_source_answers_ask(world: World, is_sync: bool) -> None:
    source, target = world.nodes[:2]
    with ClusterClient(source.address.host, source.address.port) as client:
        client.set("b", 1)
        popped: list[object] = []
        blocked = world.operator.spawn("pop", lambda: popped.extend(send(source, ["BLPOP", "{b}list", 5])))
        wait_for(world, lambda: source.data.blocking.clients)
        open_slot(source, target)
        blocked.join()
        assert str(popped[0]).startswith("ASK")
        assert client.mget("b", "{b}missing") == [b"1", None]
        with client.pipeline() as pipeline:
            pipeline.watch("b")
            pipeline.multi()
            assert pipeline.incr("b").execute() == [2]
        assert [*client.scan_iter()] == [b"b"]


@pytest.mark.parametrize("then", ["repeat", "fix", "stable"])
@in_both_modes
@simulated(**CLUSTER, directives=DATABASES)
def test_job_outlives_its_client(world: World, is_sync: bool, then: str) -> None:
    source, target, bystander = world.nodes[:3]

    def during() -> None:
        assert (list_marks(source), list_marks(target)) == ([f"[{SLOT}->-"], [f"[{SLOT}-<-"])
        assert target.call("CLUSTER", "COUNTKEYSINSLOT", SLOT) == 0
        set_slot(target, "IMPORTING", source)
        for node, action, other in (
            (source, "MIGRATING", bystander),
            (source, "NODE", target),
            (target, "NODE", target),
        ):
            with pytest.raises(NodeRefused, match="already"):
                set_slot(node, action, other)
        if then == "stable":
            set_slot(source, "STABLE")

    start_stalled_move(world, source, target, during)
    if then == "repeat":
        set_slot(source, "MIGRATING", target)
        require_redirect(source, "ASK", target)
    fix_open_slots(world)
    settle(world)
    assert not has_open_slots(world)
    assert (source if then == "stable" else target).call("GET", "b") == b"value"


@in_both_modes
@simulated(**CLUSTER, directives=DATABASES)
def test_failed_job_leaves_the_slot_on_the_source(world: World, is_sync: bool) -> None:
    source, target = world.nodes[:2]
    source.call("SET", "b", "x" * 10_000)
    target.call("CONFIG", "SET", "maxmemory", 1)
    with pytest.raises(NodeRefused, match="was not moved"):
        open_slot(source, target)
    assert (list_marks(source), source.call("STRLEN", "b")) == ([], 10_000)


@simulated(**CLUSTER, directives=DATABASES)
def test_slot_of_under_a_megabyte_moves_without_a_fork(world: World) -> None:
    source, target = world.nodes[:2]
    send(source, *(["SET", f"{{b}}{number}", bytes(range(250)) * 4] for number in range(500)))
    source.machine.can_fork = False
    open_slot(source, target)
    assert target.call("DBSIZE") == 500


@in_both_modes
@simulated(**CLUSTER, directives=DATABASES)
def test_slot_can_move_back_before_setslot_node(world: World, is_sync: bool) -> None:
    first, second = world.nodes[:2]
    first.call("SET", "b", "value")
    for source, target in (first, second), (second, first), (first, second):
        open_slot(source, target)
        require_redirect(source, "ASK", target)
        assert (list_marks(target), target.call("GET", "b")) == ([], b"value")


@pytest.mark.parametrize("ending", ["NODE", "STABLE"])
@pytest.mark.parametrize(("is_sync", "directives"), [(True, {}), (True, {"min-sync-replicas": 1}), (False, {})])
@simulated(**CLUSTER)
def test_source_of_a_last_slot_becomes_a_replica_only_at_the_end(
    world: World, is_sync: bool, directives: dict[str, object], ending: str
) -> None:
    source, target = world.nodes[:2]
    source.call("SET", "b", "value")
    source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 0, SLOT - 1, SLOT + 1, 5460, "NODE", target.core.myself.id)
    wait_for(world, lambda: source.core.myself.owned == 1 << SLOT)
    settle(world)
    with source.connect() as connection:  # The tool keeps one connection.
        set_slot(target, "IMPORTING", source)
        connection.call(*build_setslot("MIGRATING", target))
        assert connection.call("CLUSTER", "GETKEYSINSLOT", SLOT, 10) == []
        world.scheduler.sleep(1)
        require_redirect(source, "ASK", target)
        connection.call(*build_setslot(ending, target if ending == "NODE" else None))
    assert source.core.myself.primary_id == target.core.myself.id
    require_redirect(source, "MOVED", target)
    settle(world)
    assert not any(map(read_set_aside, world.nodes))


@pytest.mark.parametrize("event", ["crash", "failover"])
@pytest.mark.parametrize("side", [0, 1], ids=["source", "target"])
@pytest.mark.parametrize("done", [1, 2, 3], ids=["importing", "migrating", "node"])
@simulated(topology="cluster", shards=2, persistence="always", is_sync=True)
def test_no_write_is_lost_if_a_side_fails_between_two_steps(world: World, done: int, side: int, event: str) -> None:
    stage = Stage(world)
    source, target, *replicas = stage.nodes
    steps = [(target, "IMPORTING", source), (source, "MIGRATING", target), (target, "NODE", target)]
    for node, action, other in steps[:done]:
        set_slot(node, action, other, stage.slot)
    if event == "crash":
        stage.nodes[side].machine.cut_power()
    else:
        stage.sleep(0.5)
        replicas[side].call("CLUSTER", "FAILOVER")
        stage.wait_for(lambda: stage.nodes[side].data.state.is_replica)
    stage.finish()
    fix_open_slots(world)
    assert not has_open_slots(world)


@simulated(topology="cluster", shards=2, persistence="always", is_sync=True)
def test_job_does_not_pause_writes_for_as_long_as_a_reply_is_held(world: World) -> None:
    source, target = world.nodes[:2]
    barrier = source.data.cluster.durability.barrier
    original = type(barrier).held_since_ms
    type(barrier).held_since_ms = property(lambda self: 0 if self is barrier else original.fget(self))
    with pytest.raises(NodeRefused, match="the last writes did not commit"):
        open_slot(source, target)
    type(barrier).held_since_ms = original
    assert source.call("SET", "b", 1) == b"OK"


@simulated(topology="cluster", shards=2, persistence="always", is_sync=True)
def test_setslot_node_alone_moves_no_slot_in_sync_mode(world: World) -> None:
    source, target = world.nodes[:2]
    for node in (target, source):
        with pytest.raises(NodeRefused, match="MIGRATING has not moved this slot"):
            set_slot(node, "NODE", target)
    assert source.call("SET", "b", 1) == b"OK"


@in_both_modes
@simulated(**CLUSTER, directives=DATABASES | KEY_BY_KEY)
def test_half_moved_slot_is_finished_without_the_directive(world: World, is_sync: bool) -> None:
    source, target = world.nodes[:2]
    send(source, ["MSET", "b", 1, "{b}2", 2], ["SELECT", 2], ["SET", "b", 3])
    open_slot(source, target)
    source.call("MIGRATE", target.address.host, target.address.port, "b", 0, 1000)
    for node in world.nodes:
        node.call("CONFIG", "SET", "cluster-migrate-key-by-key", "no")
    fix_open_slots(world)
    assert send(target, ["MGET", "b", "{b}2"], ["SELECT", 2], ["GET", "b"])[::2] == [[b"1", b"2"], b"3"]


@simulated(topology="cluster", shards=2, persistence="always")
def test_forced_claim_fails_if_the_owner_takes_a_later_epoch_before_exec(world: World) -> None:
    owner, taker = world.nodes[:2]
    owner.call("CLUSTER", "BUMPEPOCH")
    settle(world)
    with taker.connect() as connection:
        connection.pipeline([["MULTI"], ["CLUSTER", "DELSLOTS", SLOT], ["CLUSTER", "ADDSLOTS", SLOT]])
        assert connection.call("CLUSTER", "BUMPEPOCH") == b"QUEUED"
        settle(world)
        owner.call("CLUSTER", "BUMPEPOCH")
        settle(world)
        assert "has taken a later epoch" in str(connection.call("EXEC")[1])
    assert not taker.core.myself.record.slots >> SLOT & 1
