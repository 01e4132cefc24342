"""The cluster tools of Redis 7, Redis 8 and Valkey 9 move slots on a cluster without `cluster-migrate-key-by-key`."""

from collections.abc import Iterator
from itertools import count, product
from pathlib import Path

import pytest
from pyredis_cluster.gossip.model.slots import key_slot, pinned_slot_of

from tests.support.clusters import RunningNodes, start_nodes_in
from tests.support.processes import wait_until
from tests.support.requirements import require

pytestmark = pytest.mark.requires("redis-cli", "redis-8", "valkey-9")

PINNED = pinned_slot_of(1)
SLOTS = range(PINNED - 3, PINNED + 3)
"""The lowest slots of the first primary, which the tools move first."""
KEYS = [b"{%d}" % next(tag for tag in count() if key_slot(b"%d" % tag) == slot) for slot in SLOTS]
UNCOVERED = 3000


class Tool:
    """One release's `--cluster` commands."""

    def __init__(self, nodes: RunningNodes, program: str) -> None:
        self._nodes = nodes
        self._program = program

    def run(self, verb: str, *args: object) -> str:
        done = self._nodes.run(self._program, "--cluster", verb, *map(str, args), "--cluster-yes", text="yes\n")
        assert done.returncode == 0, done.stdout
        return done.stdout

    def manage(self, verb: str, *args: object) -> str:
        return self.run(verb, self._nodes.addresses()[0], *args)

    def reshard(self, source: int, target: int, slots: int, *options: str) -> None:
        ids = "--cluster-from", self._nodes.node_id(source), "--cluster-to", self._nodes.node_id(target)
        self.manage("reshard", *ids, "--cluster-slots", slots, *options)
        self.check()

    def check(self) -> None:
        """Require a healthy cluster with all keys, in all three databases."""
        nodes = self._nodes
        nodes.wait_until_agreed()
        assert "[WARNING]" not in self.manage("check")
        owners = nodes.owners(nodes.port)
        for database, key in product(range(3), KEYS):
            owner = owners[PINNED if database == 1 else key_slot(key)]
            assert nodes.pipeline(owner, [("SELECT", database), ("GET", key)])[1] == key


def migrate_slots(nodes: RunningNodes, source: int, target: int, first: int, last: int) -> None:
    nodes.call(source, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", first, last, "NODE", nodes.node_id(target))
    wait_until(lambda: nodes.owners(source)[first] == target, "the slots have moved")
    nodes.wait_until_agreed()


@pytest.fixture(scope="module", params=["sync", "async"])
def nodes(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory, starts_processes: None
) -> Iterator[RunningNodes]:
    """Create three equal shards, with keys in `SLOTS`."""
    settings = {"cluster-durability": request.param, "appendonly": "yes", "appendfsync": "always"}
    settings |= {"cluster-databases": "3", "cluster-unsharded-databases": "1"}
    made = start_nodes_in(tmp_path_factory.mktemp("nodes") / "cluster", [*settings.items()])
    try:
        made.manage("create", *made.addresses(), "--cluster-replicas", "1", "--cluster-yes")
        made.wait_until_agreed()
        first, _, last = made.ports[:3]
        migrate_slots(made, first, last, 0, SLOTS[0] - 1)
        migrate_slots(made, last, first, 16384 - SLOTS[0], 16383)
        for database in range(3):
            made.pipeline(first, [("SELECT", database), *(("SET", key, key) for key in KEYS)])
        yield made
    finally:
        made.local.destroy()


@pytest.fixture(params=["redis-cli", "redis-8", "valkey-9"])
def tool(request: pytest.FixtureRequest, nodes: RunningNodes) -> Tool:
    return Tool(nodes, require(request.param).replace("-server", "-cli"))


def restore_layout(nodes: RunningNodes) -> None:
    first = nodes.ports[0]
    for slot in SLOTS:
        if (owner := nodes.owners(first)[slot]) != first:
            migrate_slots(nodes, owner, first, slot, slot)


def test_reshard_and_rebalance_move_all_databases(nodes: RunningNodes, tool: Tool) -> None:
    source, target = nodes.ports[:2]
    tool.reshard(source, target, len(SLOTS))
    assert {nodes.owners(source)[slot] for slot in SLOTS} == {target}
    tool.manage("rebalance", "--cluster-threshold", "0.05")
    tool.check()
    assert nodes.slot_count(source) >= 5461
    restore_layout(nodes)


def test_valkey_cli_can_use_its_own_atomic_migration(nodes: RunningNodes) -> None:
    tool = Tool(nodes, str(Path(require("valkey-9")).with_name("valkey-cli")))
    tool.reshard(*nodes.ports[:2], 4, "--cluster-use-atomic-slot-migration")
    tool.manage("rebalance", "--cluster-threshold", "0.02", "--cluster-use-atomic-slot-migration")
    tool.check()
    restore_layout(nodes)


@pytest.mark.parametrize("done", [1, 2])
def test_fix_closes_the_slot_of_a_tool_that_has_died(nodes: RunningNodes, tool: Tool, done: int) -> None:
    source, target = nodes.ports[:2]
    steps = [(target, "IMPORTING", source), (source, "MIGRATING", target)]
    for node, action, other in steps[:done]:
        nodes.call(node, "CLUSTER", "SETSLOT", PINNED, action, nodes.node_id(other))
    nodes.wait_until_agreed()
    assert "Fixing open slot" in tool.manage("fix")
    tool.check()
    restore_layout(nodes)


@pytest.mark.parametrize("moved", [1, 2])
def test_fix_finishes_a_slot_with_keys_on_both_sides(nodes: RunningNodes, tool: Tool, moved: int) -> None:
    """Release 0.4.0 could leave such a slot. The tool gives it to the side with more keys."""
    slot, directive = SLOTS[-1] + 1, ("CONFIG", "SET", "cluster-migrate-key-by-key")
    tag = next(tag for tag in count() if key_slot(b"%d" % tag) == slot)
    keys, sides = [b"{%d}%d" % (tag, number) for number in range(3)], nodes.ports[:2]
    source, target = sides
    nodes.pipeline(source, [("SET", key, key) for key in keys])
    for node, action, other in (target, "IMPORTING", source), (source, "MIGRATING", target):
        opening = "CLUSTER", "SETSLOT", slot, action, nodes.node_id(other)
        assert nodes.pipeline(node, [(*directive, "yes"), opening, (*directive, "no")]) == [b"OK"] * 3
    nodes.call(source, "MIGRATE", "127.0.0.1", target, "", 0, 5000, "KEYS", *keys[:moved])
    is_sync = b"cluster_durability:sync" in nodes.call(source, "INFO", "cluster")
    for node in sides if is_sync else ():  # In sync mode, 0.4.0 needed this to open the slot too.
        nodes.call(node, "CONFIG", "SET", "cluster-allow-data-loss", "yes")
    tool.manage("fix")
    for node in sides:
        nodes.call(node, "CONFIG", "SET", "cluster-allow-data-loss", "no")
    tool.check()
    owner = nodes.owners(source)[slot]
    assert nodes.pipeline(owner, [("GETDEL", key) for key in keys]) == keys
    if owner != source:
        migrate_slots(nodes, owner, source, slot, slot)


def test_fix_covers_a_slot_without_an_owner(nodes: RunningNodes, tool: Tool) -> None:
    owner = nodes.owners(nodes.port)[UNCOVERED]
    allow = "CONFIG", "SET", "cluster-allow-data-loss"
    nodes.pipeline(owner, [(*allow, "yes"), ("CLUSTER", "DELSLOTS", UNCOVERED), (*allow, "no")])
    wait_until(lambda: all(UNCOVERED not in nodes.owners(port) for port in nodes.ports), "the slot is unbound")
    tool.manage("fix")
    tool.check()
    if (new_owner := nodes.owners(nodes.port)[UNCOVERED]) != owner:
        migrate_slots(nodes, new_owner, owner, UNCOVERED, UNCOVERED)


def test_node_is_added_filled_drained_and_deleted(nodes: RunningNodes, tool: Tool) -> None:
    first, fresh = nodes.port, nodes.extra_node()
    tool.run("add-node", f"127.0.0.1:{fresh}", nodes.addresses()[0])
    nodes.wait_until_agreed()
    tool.reshard(first, fresh, len(SLOTS))
    tool.reshard(fresh, first, len(SLOTS))
    tool.manage("del-node", nodes.node_id(fresh))
    nodes.remove(fresh)
    wait_until(lambda: all(len(nodes.nodes(port)) == 6 for port in nodes.ports), "the node is forgotten")
    tool.check()
