"""What a node makes of its files when they were written at an awkward moment, or do not belong together."""

import signal
from collections.abc import Callable
from contextlib import suppress

import pytest
from pyredis_cluster.errors import OperatorError
from pyredis_cluster.gossip.model.slots import key_slot

from tests.simulator.nodes.faults.state_files import put_file, read_file
from tests.simulator.nodes.script import settle, wait_for
from tests.simulator.nodes.world import DATA_DIRECTORY, NODES_FILE, Node, World
from tests.support.simulated import simulated

pytestmark = pytest.mark.exhaustive

RDB_FILE = f"{DATA_DIRECTORY}/dump.rdb"


def restart(world: World, node: Node) -> None:
    node.machine.cut_power()
    node.start()
    settle(world)


@pytest.mark.parametrize("victim", [0, 1], ids=["primary", "replica"])
@simulated(topology="standalone", persistence="rdb")
def test_snapshot_of_a_flush_has_its_whole_transaction_and_the_offset_after_it(world: World, victim: int) -> None:
    primary, node = world.nodes[0], world.nodes[victim]
    primary.call("SET", "old", 1)
    settle(world)
    with primary.connect() as connection:
        connection.pipeline([["MULTI"], ["RENAME", "old", "renamed"], ["FLUSHALL"], ["INCR", "new"], ["EXEC"]])
    settle(world)
    restart(world, node)
    assert node.call("MGET", "old", "renamed", "new") == [None, None, b"1"]


@simulated(topology="standalone", replicas=0, persistence="rdb", directives={"busy-reply-threshold": 1})
def test_script_that_flushes_and_is_aborted_saves_nothing(world: World) -> None:
    [node] = world.nodes
    node.call("SET", "old", 1)
    node.call("SAVE")
    with node.connect() as connection, suppress(OperatorError):
        connection.begin([["EVAL", "redis.call('FLUSHALL') while true do redis.call('INCR', 'new') end", 0]])
        world.scheduler.sleep(0.01)
        node.call("SHUTDOWN", "NOSAVE")
    wait_for(world, lambda: not node.is_running)
    restart(world, node)
    assert node.call("KEYS", "*") == [b"old"]


@pytest.mark.parametrize("preamble", ["yes", "no"])
@simulated(topology="standalone", persistence="always")
def test_snapshot_of_another_node_does_not_replace_the_aof(world: World, preamble: str) -> None:
    node, other = world.nodes
    node.call("CONFIG", "SET", "aof-use-rdb-preamble", preamble)
    for each in (node, other, other):
        each.call("BGREWRITEAOF")
        world.scheduler.sleep(1)
    other.call("REPLICAOF", "NO", "ONE")
    node.call("SET", "own", 1)
    world.scheduler.sleep(2)
    other.call("SAVE")
    node.machine.cut_power()
    put_file(node.machine.disk, RDB_FILE, read_file(other.machine.disk, RDB_FILE))
    node.start()
    wait_for(world, lambda: node.is_ready)
    assert node.call("GET", "own") == b"1"


@pytest.mark.parametrize("has_owner", [True, False])
@simulated(topology="cluster", shards=3, replicas=0, persistence="rdb")
def test_loaded_keys_claim_a_slot_only_if_the_cluster_confirms_that_it_is_free(world: World, has_owner: bool) -> None:
    owner, _, node = world.nodes  # The last one has the highest epoch, so its claim would win.
    slot = key_slot(b"a")
    node.call("SET", "a", "old")
    node.call("SAVE")
    node.call("CLUSTER", "DELSLOTS", slot)
    wait_for(world, lambda: owner.core.slot_map.owners[slot] is None)
    node.machine.cut_power()
    if has_owner:
        owner.call("CLUSTER", "ADDSLOTS", slot)
    node.start()
    settle(world)
    assert (owner if has_owner else node).call("GET", "a") == (None if has_owner else b"old")


@simulated(topology="cluster", shards=1, persistence="always", directives={"cluster-require-full-coverage": "no"})
def test_node_with_keys_starts_only_with_its_nodes_conf(world: World) -> None:
    node = world.nodes[0]
    node.call("SET", "key", 1)
    node.machine.cut_power()
    original, node.may_exit = read_file(node.machine.disk, NODES_FILE), True
    put_file(node.machine.disk, NODES_FILE, None)
    for _ in range(2):  # The first start saves a new ID.
        node.start()
        wait_for(world, lambda: node.is_ready or not node.is_running)
        assert not node.is_running
    put_file(node.machine.disk, NODES_FILE, original)
    restart(world, node)
    assert world.list_primaries()[0].call("GET", "key") == b"1"


@pytest.mark.parametrize("replicas", [0, 1])
@pytest.mark.parametrize("is_sync", [False, True])
@pytest.mark.parametrize("persistence", ["rdb", "always"])
@simulated(topology="cluster", shards=2)
def test_shards_with_swapped_data_serve_nothing_and_lose_nothing(
    world: World, persistence: str, is_sync: bool, replicas: int
) -> None:
    def restart_with_swapped_data() -> None:
        for pair in zip(world.nodes[::2], world.nodes[1::2], strict=True):
            for node in pair:
                node.process.terminate(signal.SIGKILL)
            directories = [node.machine.disk.find(DATA_DIRECTORY) for node in pair]
            files = [{name: each.entries.get(name) for name in ("dump.rdb", "appendonlydir")} for each in directories]
            for directory, changes in zip(directories, reversed(files), strict=True):
                directory.change(changes)
        for node in world.nodes:
            node.may_exit = True
            node.start()

    for node, key in zip(world.nodes, "ba", strict=False):
        node.call("SET", key, 1)
    settle(world)
    for node in world.nodes:
        wait_for(world, lambda: not node.data.persistence.child_active)  # noqa: B023
        node.call("SAVE")
    restart_with_swapped_data()
    world.scheduler.sleep(10)
    assert not any(node.is_ready and b"cluster_is_leader:1" in node.call("INFO", "cluster") for node in world.nodes)
    restart_with_swapped_data()
    settle(world)
    assert [node.call("DBSIZE") for node in world.nodes] == [1] * len(world.nodes)


@pytest.mark.parametrize(("keys", "is_loaded"), [("b", True), ("ab", False)], ids=["own slots", "all slots"])
@simulated(topology="cluster", shards=2, replicas=0, persistence="rdb")
def test_member_loads_a_standalone_snapshot_only_if_it_keeps_every_key(
    world: World, keys: str, is_loaded: bool
) -> None:
    node = world.nodes[0]
    node.machine.cut_power()
    arguments, node.may_exit = node.arguments, True
    node.arguments = [*arguments, "--cluster-enabled", "no"]
    node.start()
    wait_for(world, lambda: node.is_ready)
    for key in keys:
        node.call("SET", key, 1)
    node.call("SAVE")
    node.machine.cut_power()
    node.arguments = arguments
    node.start()
    wait_for(world, lambda: node.is_ready or not node.is_running)
    assert node.is_ready == is_loaded


@pytest.mark.parametrize("command", [["FLUSHALL"], ["SET", "other", "x" * 1000]], ids=["flush", "write"])
@pytest.mark.parametrize("is_sync", [False, True])
@pytest.mark.parametrize("persistence", ["rdb", "always"])
@simulated(topology="cluster", replicas=2)
def test_copy_that_has_run_standalone_does_not_replace_its_shard(
    world: World, persistence: str, is_sync: bool, command: list[str]
) -> None:
    primary, _, node = world.nodes
    for value in ("old", "new"):
        primary.call("SET", "key", value)
        if node.is_running:
            settle(world)
            node.call("SAVE")
            node.machine.cut_power()
    for each in world.nodes[:2]:
        wait_for(world, lambda: each.data.journal.offset == primary.data.journal.offset)  # noqa: B023
        each.call("SAVE")
    for each in world.nodes:
        each.machine.cut_power()
    arguments, node.may_exit = node.arguments, True
    node.arguments = (*arguments, "--cluster-enabled", "no")
    node.start()
    wait_for(world, lambda: node.is_ready or not node.is_running)
    assert not node.is_running
    node.arguments += ("--cluster-allow-data-loss", "yes")
    node.start()
    wait_for(world, lambda: node.is_ready)
    node.call(*command)
    node.call("SAVE")
    node.machine.cut_power()
    node.arguments = arguments
    for each in world.nodes:
        each.start()
    settle(world)
    assert world.list_primaries()[0].call("GET", "key") == b"new"


@simulated(topology="cluster", shards=3, replicas=0, persistence="always")
def test_voter_remembers_a_handoff_that_the_source_has_forgotten(world: World) -> None:
    source, voter, target = world.nodes
    slot = key_slot(b"b")
    source.call("SET", "b", "moved")
    source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", target.core.myself.id)
    wait_for(world, lambda: not voter.core.nodes[source.core.myself.id].owned >> slot & 1)
    world.scheduler.sleep(0.02)
    for node in world.nodes:
        node.machine.cut_power()
    disk = source.machine.disk
    owning = [each for each in disk.overwritten[NODES_FILE] if b" 0-5460\n" in each]
    put_file(disk, NODES_FILE, owning[-1])
    for node in (source, voter):
        node.start()
    world.scheduler.sleep(2)
    target.start()
    settle(world)
    assert target.call("GET", "b") == b"moved"


@pytest.mark.parametrize("load_delay_us", [0, 3_000_000], ids=["loaded", "loading"])
@simulated(
    topology="cluster", shards=3, replicas=0, persistence="always", directives={"cluster-require-full-coverage": "no"}
)
def test_majority_with_old_nodes_conf_files_keeps_the_keys_of_a_moved_slot(world: World, load_delay_us: int) -> None:
    source, target, voter = world.nodes
    slot = key_slot(b"b")
    old = {node: read_file(node.machine.disk, NODES_FILE) for node in (source, target)}
    source.call("SET", "b", "moved")
    source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", target.core.myself.id)
    wait_for(world, lambda: not voter.core.nodes[source.core.myself.id].owned >> slot & 1)
    settle(world)
    expected = b"moved"
    with world.partition([voter]):
        for node, content in old.items():
            node.machine.cut_power()
            put_file(node.machine.disk, NODES_FILE, content)
        target.arguments += "--key-load-delay", str(load_delay_us)
        for node in old:
            node.start()
        world.scheduler.sleep(2)
        with suppress(OperatorError):
            source.call("SET", "b", "later")
            expected = b"later"
    settle(world)
    assert target.call("GET", "b") == expected


@simulated(topology="cluster", shards=1, replicas=2, persistence="always")
def test_primary_with_an_old_nodes_conf_leads_without_the_other_nodes_only_on_purpose(world: World) -> None:
    *_, primary = [node for node in world.nodes if not node.core.myself.is_primary]
    primary.call("CLUSTER", "FAILOVER")
    wait_for(world, lambda: primary.core.myself.is_primary)
    settle(world)
    absent, replica = (node for node in world.nodes if node is not primary)
    old = {node: read_file(node.machine.disk, NODES_FILE) for node in (primary, replica)}
    absent.call("CLUSTER", "FAILOVER")
    wait_for(world, lambda: absent.core.myself.is_primary)
    settle(world)
    for node in world.nodes:
        node.machine.cut_power()
    for node, content in old.items():
        put_file(node.machine.disk, NODES_FILE, content)
        node.start()
    world.scheduler.sleep(6)
    with pytest.raises(OperatorError, match="CLUSTERDOWN"):
        primary.call("SET", "key", 1)
    primary.call("CONFIG", "SET", "cluster-allow-data-loss", "yes")
    wait_for(world, lambda: primary.core.health.ok)


@simulated(
    topology="cluster", shards=3, replicas=0, persistence="always", directives={"cluster-require-full-coverage": "no"}
)
def test_majority_suffices_again_after_all_nodes_have_forgotten_an_epoch(world: World) -> None:
    source, target, voter = world.nodes
    old = {node: read_file(node.machine.disk, NODES_FILE) for node in world.nodes}
    source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 0, 0, "NODE", target.core.myself.id)
    wait_for(world, lambda: target.core.myself.owned & 1)
    settle(world)
    for node, content in old.items():
        node.machine.cut_power()
        put_file(node.machine.disk, NODES_FILE, content)
    for node in world.nodes:
        node.start()
    settle(world)
    world.scheduler.sleep(2)
    # A higher epoch would take slots from an owner that the old files do not name.
    assert target.core.myself.config_epoch < target.core.copies.position().config_epoch
    for node in (target, voter):
        node.machine.cut_power()
    target.start()
    wait_for(world, lambda: target.is_ready and target.core.health.ok and source.core.health.ok)


@simulated(topology="cluster", shards=2, persistence="rdb", directives={"repl-diskless-sync": "no"})
def test_restarted_primary_waits_for_the_snapshot_that_it_had_sent(world: World) -> None:
    (primary, replica), _ = world.list_shards()
    world.network.buffer_bytes = 1 << 20
    primary.call("SAVE")
    saved = read_file(primary.machine.disk, RDB_FILE)
    with world.stall_streams([replica], [primary]):
        replica.machine.cut_power()
        replica.start()
        primary.call("SET", "b", "sent")
        primary.call("DEBUG", "CHANGE-REPL-ID")
    wait_for(world, lambda: replica.is_ready and replica.data.replication.link.transfer)
    replica.data.replication.link._set_reading(False)
    assert world.timeline.wait_for_line("Synchronization with replica", 1)
    world.scheduler.sleep(0.01)
    primary.machine.cut_power()
    put_file(primary.machine.disk, RDB_FILE, saved)
    primary.start()
    wait_for(world, lambda: primary.is_ready and primary.core.health.confirmed)
    world.scheduler.sleep(0.1)
    replica.data.replication.link._set_reading(True)
    settle(world)
    assert [node.call("KEYS", "b") for node in (primary, replica)] == [[b"b"], [b"b"]]


@simulated(topology="cluster", replicas=2, persistence="always")
def test_primary_that_returns_without_a_quorum_is_flushed_only_on_purpose(world: World) -> None:
    primary = world.nodes[0]
    primary.call("SET", "key", 1)
    for node in world.nodes:
        node.machine.cut_power()
    primary.start()
    wait_for(world, lambda: primary.is_ready and primary.core.health.is_isolated)
    with pytest.raises(OperatorError, match="cluster-allow-data-loss"):
        primary.call("FLUSHALL")
    primary.call("CONFIG", "SET", "cluster-allow-data-loss", "yes")
    assert primary.call("FLUSHALL") == primary.call("CLUSTER", "RESET") == b"OK"


@pytest.mark.parametrize("is_running", [True, False], ids=["cut-off", "stopped"])
@simulated(topology="cluster", shards=2, persistence="always", directives={"cluster-require-full-coverage": "no"})
def test_forgotten_half_of_the_voters_does_not_serve_beside_its_successors(world: World, is_running: bool) -> None:
    (primary, successor), (other, replica) = world.list_shards()
    with world.partition([primary, replica]):
        for node in [] if is_running else [primary, replica]:
            node.machine.cut_power()
        other.call("CONFIG", "SET", "cluster-allow-data-loss", "yes")
        other.call("CLUSTER", "FORGET", replica.core.myself.id)
        other.call("CONFIG", "SET", "cluster-allow-data-loss", "no")
        wait_for(world, lambda: successor.core.myself.is_primary)
        other.call("CLUSTER", "FORGET", primary.core.myself.id)
        wait_for(world, lambda: len(successor.core.nodes) == 2)
    primary.start()
    replica.start()
    for _ in range(10):
        world.scheduler.sleep(0.3)
        with pytest.raises(OperatorError):
            primary.call("SET", "b", "lost")


@pytest.mark.parametrize("has_taken_over", [True, False])
@simulated(topology="cluster", replicas=2)
def test_forgotten_majority_stops_only_if_its_slots_have_a_new_owner(world: World, has_taken_over: bool) -> None:
    primary, replica, survivor = world.nodes
    with world.partition([survivor]):
        survivor.call("CLUSTER", "FAILOVER", "TAKEOVER")
        for node in primary, replica:
            survivor.call("CLUSTER", "FORGET", node.core.myself.id)
        if not has_taken_over:
            survivor.call("CLUSTER", "FLUSHSLOTS")
        world.scheduler.sleep(1)
    for _ in range(10):
        world.scheduler.sleep(0.3)
        assert primary.core.health.ok != has_taken_over


def run_lines(world: World, node: Node, script: str) -> None:
    """Send each line as a pipeline of commands that semicolons separate, and let any child finish."""
    for line in script.splitlines():
        with node.connect() as connection:
            replies = connection.pipeline(command.split() for command in line.split(";"))
        assert not any(isinstance(reply, Exception) for reply in replies), replies
        wait_for(world, lambda: not node.data.persistence.child_active)


ON, OFF = "CONFIG SET appendonly yes", "CONFIG SET appendonly no"
LEFTOVERS = "BGREWRITEAOF", f"{ON}\n{OFF}", f"SAVE\n{ON}\nSET b later\n{OFF}"
"""Ways to put the keys into an AOF that gets no more writes."""


@pytest.mark.parametrize("leftover", LEFTOVERS)
@pytest.mark.parametrize(
    "flush",
    ["FLUSHALL", f"{ON}\nMULTI; FLUSHALL; {OFF}; EXEC", f"{ON}; FLUSHALL; {OFF}", "FLUSHALL; DEBUG RELOAD NOSAVE"],
)
@simulated(topology="standalone", replicas=0)
def test_flush_supersedes_any_leftover_aof(world: World, leftover: str, flush: str) -> None:
    [node] = world.nodes
    run_lines(world, node, f"SET b old\n{leftover}\n{flush}")
    restart(world, node)
    assert node.call("DBSIZE") == 0


@pytest.mark.parametrize("leftover", LEFTOVERS)
@simulated(topology="standalone")
def test_leftover_aof_does_not_replace_the_snapshot_of_another_node(world: World, leftover: str) -> None:
    node, other = world.nodes
    run_lines(world, node, f"SET b old\n{leftover}")
    run_lines(world, other, "REPLICAOF NO ONE; SET b restored; SAVE")
    put_file(node.machine.disk, RDB_FILE, read_file(other.machine.disk, RDB_FILE))
    other.call("REPLICAOF", *node.client_endpoint)
    restart(world, node)
    assert node.call("GET", "b") == b"restored"


WAYS_BACK = "MIGRATION IMPORT {slot} {slot}", "ADDSLOTS {slot}", "SETSLOT {slot} NODE {id}"


def delete_elsewhere(
    world: World, node: Node, other: Node, way_back: str, *, wait: Callable[[World], object] = settle
) -> None:
    """Move the slot of the key b to another shard, delete the key there, and bring the empty slot back."""
    slot = key_slot(b"b")
    other.call("CLUSTER", "MIGRATION", "IMPORT", slot, slot)
    wait(world)
    other.call("DEL", "b")
    if "IMPORT" not in way_back:
        other.call("CLUSTER", "DELSLOTS", slot)
        wait_for(world, lambda: node.core.slot_map.owners[slot] is None)
    node.call("CLUSTER", *way_back.format(slot=slot, id=node.core.myself.id).split())
    wait(world)


@pytest.mark.parametrize("leftover", ["SAVE", *LEFTOVERS])
@pytest.mark.parametrize("way_back", WAYS_BACK)
@simulated(topology="cluster", shards=3, replicas=0)
def test_deleted_key_does_not_return_with_its_slot(world: World, leftover: str, way_back: str) -> None:
    node, other, _ = world.nodes
    run_lines(world, node, f"SET b old\n{leftover}")
    delete_elsewhere(world, node, other, way_back)
    restart(world, node)
    assert node.call("GET", "b") is None


@pytest.mark.parametrize("way_back", WAYS_BACK)
@simulated(topology="cluster", shards=2, persistence="rdb")
def test_deleted_key_does_not_return_from_the_snapshot_of_a_replica(world: World, way_back: str) -> None:
    (node, replica), (other, _) = world.list_shards()
    node.call("SET", "b", "old")
    world.scheduler.sleep(0.5)
    replica.call("SAVE")
    delete_elsewhere(world, node, other, way_back)
    assert b"old" not in replica.machine.disk.read_synced(RDB_FILE)


@pytest.mark.parametrize("way_back", WAYS_BACK)
@simulated(topology="cluster", shards=2, persistence="rdb")
def test_deleted_key_does_not_return_from_a_replica_that_was_down(world: World, way_back: str) -> None:
    (node, replica), (other, _) = world.list_shards()
    node.call("SET", "b", "old")
    world.scheduler.sleep(0.5)
    replica.call("SAVE")
    replica.machine.cut_power()
    delete_elsewhere(world, node, other, way_back, wait=lambda world: world.scheduler.sleep(8))
    node.machine.cut_power()
    node.start()
    replica.start()
    settle(world)
    assert node.call("DBSIZE") == replica.call("DBSIZE") == 0


@simulated(topology="cluster", shards=1, replicas=2, persistence="no")
def test_reset_replica_stays_empty(world: World) -> None:
    primary, replica, _ = world.data_nodes
    primary.call("SET", "key", 1)
    settle(world)
    disk = replica.machine.disk
    disk.sync_all()
    replica.call("CLUSTER", "RESET")
    names = [name for name, _ in disk.root.walk() if name.endswith("incr.aof")]
    assert any(b"FLUSHALL" in disk.read_synced(f"/data/appendonlydir/{name}") for name in names)


@simulated(topology="standalone", replicas=0, persistence="always")
def test_trimmed_tail_cannot_return_and_make_the_aof_look_later_than_a_snapshot(world: World) -> None:
    [node] = world.nodes
    node.call("SET", "key", 1)
    node.machine.cut_power()
    disk = node.machine.disk
    [path] = (f"{DATA_DIRECTORY}/appendonlydir/{name}" for name, _ in disk.root.walk() if name.endswith("incr.aof"))
    put_file(disk, path, read_file(disk, path) + b"#CRC")
    node.arguments += ["--appendonly", "no"]
    node.start()
    wait_for(world, lambda: node.is_ready)
    assert disk.read_synced(path) == read_file(disk, path) and not read_file(disk, path).endswith(b"#CRC")
