"""A damaged, empty or duplicated disk never costs the good copy. Random seeds add every kind of damage."""

from contextlib import suppress
from copy import deepcopy
from itertools import count

import pytest
from pyredis_cluster.chaos.damage import DAMAGES
from pyredis_cluster.errors import NodeRefused, OperatorError

from tests.simulator.nodes.checks import check_copies
from tests.simulator.nodes.faults.machines import list_files_in_use
from tests.simulator.nodes.faults.state_files import AOF_DIRECTORY, put_file, read_file
from tests.simulator.nodes.machine.disk import PAGE_BYTES
from tests.simulator.nodes.script import settle, wait_for
from tests.simulator.nodes.world import DATA_DIRECTORY, Node, World
from tests.support.simulated import simulated

pytestmark = pytest.mark.exhaustive

KEY = "b"
CORRUPTIONS_PER_SEED = 25


def crash_shard(world: World) -> list[Node]:
    shard = world.list_shards()[0]
    shard[0].call("SET", KEY, 1000000)
    settle(world)
    for node in shard:
        node.machine.disk.sync_all()
        node.machine.cut_power()
    return shard


def flip_bit(node: Node) -> None:
    [file] = (file for name, file in node.machine.disk.root.walk() if name.endswith("incr.aof"))
    file.data[file.data.index(b"\n1000000") + 1] ^= 8


def erase_data(node: Node) -> None:
    node.machine.disk.remove(f"{DATA_DIRECTORY}/appendonlydir")


def assert_stays_down(world: World, node: Node) -> None:
    world.scheduler.sleep(3)
    with pytest.raises(NodeRefused, match="DOWN"):
        node.call("GET", KEY)


@pytest.mark.parametrize("mode", ["sync", "async"])
@pytest.mark.parametrize("is_damaged", [True, False], ids=["damaged", "empty"])
@simulated(topology="cluster", shards=2, persistence="always")
def test_primary_that_returns_first_waits_for_the_good_copy(world: World, is_damaged: bool, mode: str) -> None:
    world.nodes[0].call("CONFIG", "SET", "cluster-durability", mode)
    settle(world)
    primary, replica = crash_shard(world)
    (flip_bit if is_damaged else erase_data)(primary)
    primary.start()
    assert_stays_down(world, primary)
    replica.start()
    settle(world)
    assert replica.call("GET", KEY) == b"1000000"
    assert (b"set-aside-damaged" in primary.call("INFO", "cluster")) == is_damaged


@simulated(topology="cluster", shards=2, persistence="always")
def test_empty_copy_does_not_replace_a_damaged_one(world: World) -> None:
    primary, replica = crash_shard(world)
    flip_bit(primary)
    erase_data(replica)
    primary.start()
    replica.start()
    assert_stays_down(world, primary)


@simulated(topology="cluster", shards=2, persistence="always")
def test_damaged_replica_recovers_by_itself(world: World) -> None:
    primary, replica = crash_shard(world)
    flip_bit(replica)
    primary.start()
    replica.start()
    settle(world)
    assert replica.call("DEBUG", "DIGEST") == primary.call("DEBUG", "DIGEST")


@simulated(topology="cluster", shards=2)
def test_cache_comes_back_without_its_replica(world: World) -> None:
    primary, _ = crash_shard(world)
    primary.start()
    wait_for(world, lambda: primary.is_ready and primary.core.health.ok)


@pytest.mark.parametrize("has_moved", [False, True])
@simulated(topology="cluster", shards=3, replicas=0, persistence="always")
def test_copy_of_a_directory_starts_only_if_the_original_is_gone(world: World, has_moved: bool) -> None:
    original, copy = world.nodes[0], Node(world, "copy")
    original.call("SET", KEY, 1)
    copy.install(*world.settings.directives.items(), ("cluster-enabled", "yes"))
    copy.machine.disk.root.change({"data": deepcopy(original.machine.disk.find(DATA_DIRECTORY))})
    copy.may_exit, copy.is_supervised = True, False
    if has_moved:
        original.machine.cut_power()
    copy.start()
    wait_for(world, lambda: not copy.is_running or (copy.is_ready and copy.core.health.ok))
    assert copy.is_running == has_moved
    if has_moved:
        original.may_exit, original.is_supervised = True, False
        original.start()
        wait_for(world, lambda: not original.is_running)
    assert (copy if has_moved else original).call("GET", KEY) == b"1"


@pytest.mark.parametrize(
    ("seed", "persistence"),
    [
        pytest.param(seed, ["always", "rdb", "always", "everysec"][seed % 4], marks=[pytest.mark.long] * (seed > 1))
        for seed in range(10_000 // CORRUPTIONS_PER_SEED)
    ],
)
@simulated(topology="cluster", replicas=2, is_sync=True)
def test_any_damage_to_one_copy_loses_nothing_in_sync_mode(world: World, seed: int, persistence: str) -> None:
    rng, nodes, numbers, expected = world.create_rng("damage"), world.data_nodes, count(), []
    nodes[0].call("CATALOG", "SET", "aof-use-rdb-preamble", rng.choice(["yes", "no"]))

    def is_served() -> bool:
        for node in filter(lambda node: node.is_ready, nodes):
            with suppress(OperatorError):
                assert node.call("LRANGE", KEY, 0, -1) == expected
                return True
        return False

    for _ in range(CORRUPTIONS_PER_SEED):
        [primary], victim = world.list_primaries(), rng.choice(nodes)
        with suppress(NodeRefused):  # A child is saving.
            victim.call(rng.choice(["SAVE", "PING", "SAVE" if persistence == "rdb" else "BGREWRITEAOF"]))
        for _ in range(rng.randint(1, 4)):
            expected.append(b"%d" % next(numbers) + rng.choice([b"", bytes(9), rng.randbytes(40)]))
            assert primary.call("RPUSH", KEY, expected[-1]) == len(expected)
        stopped = rng.sample(nodes, len(nodes)) if persistence == "always" and rng.random() < 0.3 else [victim]
        for node in stopped:
            node.machine.cut_power()
        (name, file), victim.may_exit = rng.choice(list_files_in_use(victim)), True
        original = file.synced
        while file.synced == original:
            file.synced = DAMAGES[rng.choice([*DAMAGES])](original, rng)
        file.data = bytearray(file.synced)
        world.timeline.note("FAULT", f"{name} of {victim} is {file.synced[-60:]!r}")
        for node in stopped:
            node.start()
            wait_for(world, lambda node=node: node.is_ready or not node.is_running)
            is_served()
        if not victim.is_running:  # Only a node that has lost its votes needs the operator.
            assert name.startswith("nodes.conf")
            file.data, file.synced = bytearray(original), original
            victim.start()
        world.wait_until("unavailable", lambda: None if is_served() else "no node serves")
        settle(world)
        check_copies(world)
        victim.may_exit = False
    assert is_served()


@pytest.mark.parametrize("kind", [0, -1], ids=["base", "incr"])
@pytest.mark.parametrize("preamble", ["yes", "no"])
@simulated(topology="standalone", replicas=1, persistence="always")
def test_replica_rejects_a_part_of_the_aof_of_its_primary(world: World, kind: int, preamble: str) -> None:
    primary, replica = world.data_nodes
    for node in world.data_nodes:
        primary.call("INCR", "counter")
        settle(world)
        node.call("CONFIG", "SET", "aof-use-rdb-preamble", preamble)
        node.call("BGREWRITEAOF")
        world.scheduler.sleep(1)
    primary.call("INCR", "counter")
    settle(world)
    replica.machine.cut_power()
    own, foreign = (
        f"{AOF_DIRECTORY}/{node.data.append_only.files.manifest.files[kind].name}" for node in (replica, primary)
    )
    put_file(replica.machine.disk, own, read_file(primary.machine.disk, foreign))
    replica.start()
    assert world.timeline.wait_for_line("is damaged", 1)
    settle(world)
    assert replica.call("GET", "counter") == b"3"


@pytest.mark.parametrize("preamble", ["yes", "no"])
@simulated(topology="standalone", replicas=1, persistence="always")
def test_foreign_base_is_rejected_before_the_first_write_after_a_rewrite(world: World, preamble: str) -> None:
    node, other = world.data_nodes
    other.call("REPLICAOF", "NO", "ONE")
    for each, value in ((node, "own"), (other, "foreign" * 100)):
        each.call("SET", "key", value)
        each.call("CONFIG", "SET", "aof-use-rdb-preamble", preamble)
        while each.data.append_only.files.manifest.base_number < 4:
            each.call("BGREWRITEAOF")
            world.scheduler.sleep(1)
    base = f"{AOF_DIRECTORY}/{node.data.append_only.files.manifest.base.name}"
    node.machine.cut_power()
    put_file(node.machine.disk, base, read_file(other.machine.disk, base))
    node.may_exit = True
    node.start()
    assert world.timeline.wait_for_line("is not a part of this AOF", 1)


@pytest.mark.parametrize("page", [0, 1], ids=["first", "middle"])
@simulated(topology="standalone", replicas=0, persistence="no")
def test_server_starts_after_losing_a_page_of_its_last_write(world: World, page: int) -> None:
    [node] = world.nodes
    node.call("SET", "synced", 1)
    node.call("BGREWRITEAOF")
    world.scheduler.sleep(1)
    node.machine.disk.sync_all()
    node.call("SET", "unsynced", "x" * 3 * PAGE_BYTES)
    [file] = (file for name, file in node.machine.disk.root.walk() if name.endswith("incr.aof"))
    file.lose_page(page * PAGE_BYTES, PAGE_BYTES)
    node.machine.disk.sync_all()
    node.machine.cut_power()
    node.start()
    settle(world)
    assert node.call("MGET", "synced", "unsynced") == [b"1", None]


@pytest.mark.parametrize("page", [0, 1, 5], ids=["header", "saved", "later"])
@simulated(topology="standalone", replicas=0, persistence="no")
def test_lost_page_costs_no_write_that_a_snapshot_has(world: World, page: int) -> None:
    [node] = world.nodes
    node.call("RPUSH", "list", "x" * 3 * PAGE_BYTES)
    node.call("SAVE")
    node.call("RPUSH", "list", "after the snapshot")
    node.call("RPUSH", "list", "x" * 3 * PAGE_BYTES)
    [file] = (file for name, file in node.machine.disk.root.walk() if name.endswith("incr.aof"))
    file.lose_page(page * PAGE_BYTES, PAGE_BYTES)
    for _ in range(2):
        node.machine.disk.sync_all()
        node.machine.cut_power()
        node.start()
        settle(world)
        assert node.call("LLEN", "list") == (2 if page == 5 else 1)


@simulated(topology="standalone", replicas=0, persistence="always")
def test_inventory_is_on_disk_before_a_new_file_has_writes(world: World) -> None:
    [node] = world.nodes
    node.call("BGREWRITEAOF")
    assert b"2.incr.aof" in node.machine.disk.read_synced(f"{AOF_DIRECTORY}/appendonly.aof.inventory")
