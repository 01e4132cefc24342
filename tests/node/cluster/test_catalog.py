"""The catalog on whole nodes. Random seeds also change it under all faults."""

import signal
from contextlib import nullcontext, suppress
from dataclasses import replace
from functools import partial

import pytest
from pyredis_cluster.admin.connections import AdminConnection
from pyredis_cluster.errors import NodeRefused, OperatorError
from pyredis_cluster.node.cluster.catalog import model, service

from tests.simulator.nodes.script import settle, wait_for
from tests.simulator.nodes.world import Node, World
from tests.support.simulated import simulated

cluster = simulated(topology="cluster", shards=2, replicas=1, password="old")
CATALOG_FILE = "/data/nodes.conf.catalog"
APPLICATION = "user app on >app ~* +@all -@admin -@dangerous"
INDEX = ("FT.CREATE", "books", "SCHEMA", "n", "NUMERIC")


def kill(*nodes: Node) -> None:
    for node in nodes:
        node.process.terminate(signal.SIGKILL)


def start(world: World, *nodes: Node) -> None:
    for node in nodes:
        node.start()
    settle(world)


def log_in(world: World, node: Node, user: str, password: str) -> AdminConnection:
    return AdminConnection(node.address, replace(world.access, username=user, password=password))


@pytest.mark.parametrize("users", ["", "user app off >app ~* +@all"])
@cluster
def test_revoked_user_cannot_log_in_to_a_node_that_was_down(world: World, users: str) -> None:
    first, *_, away = world.data_nodes
    first.call("CATALOG", "SET", "users", "user app on >app ~* +@all")
    (session := log_in(world, first, "app", "app")).call("PING")
    kill(away)
    first.call("CATALOG", "SET", "users", users)
    with pytest.raises(OperatorError):
        session.call("PING")
    away.start()
    for _ in range(50):
        with pytest.raises(OperatorError), log_in(world, away, "app", "app") as session:
            session.call("PING")
    settle(world)


@pytest.mark.parametrize("change", [("requirepass", "{}"), ("users", "user default on >{} ~* &* +@all")])
@cluster
def test_password_rotates_while_a_node_is_down(world: World, change: tuple[str, str]) -> None:
    first, *_, away = world.data_nodes
    kill(away)
    for password in ("hunter2", "hunter3"):
        first.call("CATALOG", "SET", change[0], change[1].format(password))
        world.access = replace(world.access, password=password)
    kill(*world.data_nodes[:-1])
    start(world, *world.data_nodes)
    assert away.call("CATALOG", "STATUS") == [2, [], []]
    events = str(away.call("CLUSTER", "EVENTS"))
    assert "Catalog: User default" in events and "hunter" not in events
    assert b"hunter2" not in first.machine.disk.find(CATALOG_FILE).data


@cluster
def test_login_with_a_replaced_password_ends_when_its_node_returns(world: World) -> None:
    first, *_, away = world.data_nodes
    with world.partition([away]):
        first.call("CATALOG", "SET", "requirepass", "new", timeout_ms=5000)
        (session := log_in(world, away, "default", "old")).call("PING")
    with pytest.raises(OperatorError):
        session.call("CATALOG", "SET", "requirepass", "stolen", timeout_ms=10_000)
    settle(world)
    with pytest.raises(NodeRefused, match="already has"):
        log_in(world, away, "default", "new").call("CATALOG", "SET", "requirepass", "other", "NX")


@simulated(topology="cluster", shards=3, replicas=0, password="old")
def test_node_that_restarts_without_a_majority_gives_applications_no_data(world: World) -> None:
    first = world.data_nodes[0]
    first.call("CATALOG", "SET", "users", "user app on >app ~* +@all -@admin")
    kill(*world.data_nodes)
    first.start()
    wait_for(world, lambda: first.is_ready)
    for command in (["KEYS", "*"], ["FLUSHALL"], ["CLUSTER", "GETKEYSINSLOT", 0, 1], ["CLUSTERSCAN", 0]):
        with pytest.raises(NodeRefused, match="CLUSTERDOWN"):
            log_in(world, first, "app", "app").call(*command)


@cluster
def test_new_password_leaves_the_other_users_alone(world: World) -> None:
    session = log_in(world, world.data_nodes[0], "default", "old")
    session.call("CATALOG", "SET", "users", "user app on")
    session.call("ACL", "DELUSER", "app")
    session.call("CATALOG", "SET", "requirepass", "new")
    assert session.call("CATALOG", "STATUS") == [2, [], [b"user app"]]


@cluster
def test_settings_survive_a_power_cut_without_a_config_rewrite(world: World) -> None:
    first = world.data_nodes[0]
    first.call("CATALOG", "SET", "appendonly", "yes", "appendfsync", "always", "maxmemory", "1gb")
    settle(world)
    first.call("SET", "b", 1)
    for node in world.data_nodes:
        node.machine.cut_power()
    start(world, *world.data_nodes)
    assert first.call("GET", "b") == b"1"
    first.call("CONFIG", "SET", "appendfsync", "no")
    first.call("CATALOG", "UNSET", "maxmemory")
    assert [node.data.config.maxmemory for node in world.data_nodes] == [0] * 4
    assert first.call("CATALOG", "STATUS") == [2, [], [b"setting appendfsync"]]


@cluster
def test_bad_changes_are_rejected(world: World) -> None:
    for change, reason in {
        ("maxmemory", "lots"): "Invalid value",
        ("hz", 20, "nothing", 1): "Unknown",
        ("dir", "/"): "cannot be in the catalog",
        ("port", 1): "cannot be in the catalog",
        ("client-output-buffer-limit", "normal 1 1 0"): "lock out",
        ("maxmemory-clients", 10): "lock out",
        ("maxclients", 1): "maxclients",
        ("users", "user app +nothing"): "users:1",
        ("users", "user default off"): "your own user",
        ("users", "user default on >old +@all -@admin"): "your own user",
        ("users", "user default on >old +@all -psync"): "nodes could no longer log in",
        ("users", f"user default on #{'0' * 64} +@all"): "nodes could no longer log in",
        ("masterauth", "wrong"): "nodes could no longer log in",
        ("requirepass", "", "protected-mode", "yes"): "protected-mode",
    }.items():
        with pytest.raises(NodeRefused, match=reason):
            world.data_nodes[0].call("CATALOG", "SET", *change)
    assert world.data_nodes[0].call("CATALOG", "GET") == []


@cluster
def test_catalog_grants_no_more_than_the_local_commands(world: World) -> None:
    world.data_nodes[0].call("CATALOG", "SET", "users", "user app on >app ~* +@all -acl -config")
    with log_in(world, world.data_nodes[1], "app", "app") as session:
        for args in (["GET"], ["SET", "users", "user app on >app +@all"], ["SET", "hz", 1], ["UNSET", "hz"]):
            with pytest.raises(NodeRefused, match="NOPERM"):
                session.call("CATALOG", *args)


@cluster
def test_change_without_a_majority_fails_and_data_is_still_served(world: World) -> None:
    first = world.data_nodes[0]
    first.call(*INDEX)
    kill(*world.list_replicas())
    with pytest.raises(NodeRefused, match=r"NOQUORUM.*Nothing was changed"):
        first.call("CATALOG", "SET", "hz", 20, timeout_ms=10_000)
    assert first.call("FLUSHALL") == first.call("SET", "b", 1) == b"OK"
    start(world, *world.data_nodes)
    assert first.call("CATALOG", "GET") == world.data_nodes[1].call("FT._LIST") == []


@cluster
def test_one_of_several_creations_of_an_index_succeeds(world: World) -> None:
    def create(node: Node) -> None:
        with suppress(NodeRefused):
            created.append(node.call(*INDEX))

    for _ in range(3):
        created: list[bytes] = []
        for thread in [world.operator.spawn("create", partial(create, node)) for node in world.list_primaries() * 2]:
            thread.join()
        assert created == [b"OK"]
        world.data_nodes[0].call("FLUSHALL")


@pytest.mark.parametrize(
    ("change", "is_conflict"),
    [(INDEX, False), (("CATALOG", "SET", "hz", 30), True), (("CATALOG", "UNSET", "hz"), True)],
    ids=["index", "set", "unset"],
)
@cluster
def test_conditional_change_conflicts_only_with_users_and_settings(
    world: World, change: tuple[object, ...], is_conflict: bool
) -> None:
    node = world.list_primaries()[0]
    version = node.call("CATALOG", "SET", "hz", 20)
    node.call(*change)
    with pytest.raises(NodeRefused, match="TRYAGAIN") if is_conflict else nullcontext():
        node.call("CATALOG", "SET", "hz", 40, "IFVERSION", version)


@cluster
def test_operator_without_a_password_gets_back_in(world: World) -> None:
    first, *_, last = world.data_nodes
    first.call("CATALOG", "SET", "requirepass", "forgotten")
    kill(last)
    last.arguments += ["--cluster-ignore-catalog-users", "yes"]
    last.start()
    wait_for(world, lambda: last.is_ready)
    with pytest.raises(NodeRefused, match="must include 'default'"):  # It would share the temporary password.
        last.call("CATALOG", "SET", "users", "user rescue on >new +@all")
    last.call("CATALOG", "SET", "requirepass", "old")
    assert first.call("PING") == b"PONG"


@pytest.mark.parametrize("own", ["old", "other", '""'])
@cluster
def test_joining_node_contributes_nothing(world: World, own: str) -> None:
    first, new = world.data_nodes[0], Node(world, "new")
    first.call("CATALOG", "SET", "users", "user app on")
    new.install(("cluster-enabled", "yes"), ("requirepass", own))
    new.start()
    wait_for(world, lambda: new.is_ready)
    with AdminConnection(new.address, replace(world.access, password=own.strip('"') or None)) as stranger:
        for change in (INDEX, ("CATALOG", "SET", "hz", 20)):
            with pytest.raises(NodeRefused, match="CLUSTERDOWN"):
                stranger.call(*change)
        stranger.call("CATALOG", "CREATE")
        for hz in (20, 30):
            stranger.call("CATALOG", "SET", "users", "user intruder on", "hz", hz)
        stranger.call("CLUSTER", "MEET", first.address.host, first.address.port)
        world.scheduler.sleep(1)
    assert first.call("ACL", "USERS") == new.call("ACL", "USERS") == [b"app", b"default"]
    assert first.data.config.hz == new.data.config.hz == 10


@simulated(topology="cluster", shards=3, replicas=0, persistence="rdb")
def test_indexes_survive_an_old_snapshot_of_the_first_shard(world: World) -> None:
    first, second, _ = world.data_nodes
    first.call("FT.CREATE", "dropped", *INDEX[2:])
    first.call("SAVE")
    with world.partition([first]):
        second.call(*INDEX, timeout_ms=5000)
        second.call("FT.DROPINDEX", "dropped")
        kill(first)
    start(world, first)
    assert [node.call("FT._LIST") for node in world.data_nodes] == [[b"books"]] * 3


@simulated(topology="cluster", replicas=2)
def test_removed_majority_does_not_overwrite_the_catalog(world: World) -> None:
    first, *removed = world.data_nodes
    first.call("CATALOG", "SET", "users", "user revoked on")
    kill(*removed)
    for node in removed:
        first.call("CLUSTER", "FORGET", node.core.myself.id)
    first.call("CATALOG", "SET", "users", "")
    first.call(*INDEX)
    for node in removed:
        node.start()
    world.scheduler.sleep(2)
    for hz in range(11, 15):
        removed[0].call("CATALOG", "SET", "hz", hz)
    for node in removed:
        first.call("CLUSTER", "MEET", node.address.host, node.address.port)
    settle(world)
    assert [node.call("ACL", "USERS") for node in world.data_nodes] == [[b"default"]] * 3
    assert "has lost this change" in str(removed[0].call("CLUSTER", "EVENTS"))


@pytest.mark.parametrize("persistence", ["rdb", "always"])
@simulated(topology="cluster", shards=2)
def test_indexes_are_adopted_from_the_data_files_if_every_catalog_is_lost(world: World, persistence: str) -> None:
    world.data_nodes[0].call(*INDEX)
    world.scheduler.sleep(1)
    for node in world.data_nodes:
        node.call("SAVE")
    kill(*world.data_nodes)
    for node in world.data_nodes:
        node.machine.disk.remove(CATALOG_FILE)
        node.arguments += ["--cluster-allow-data-loss", "yes"]
    start(world, *world.data_nodes)
    first, second = world.list_primaries()
    first.call("FT.CREATE", "films", *INDEX[2:])
    assert second.call("FT._LIST") == [b"books", b"films"]


@simulated(topology="cluster", replicas=0, directives={"cluster-databases": 2})
def test_applications_cannot_use_up_the_administrators_space(world: World) -> None:
    [node], model.SIZE_MAX_BYTES = world.data_nodes, 10_000
    node.call("CATALOG", "SET", "users", APPLICATION)
    with log_in(world, node, "app", "app") as session:
        for database in range(2):
            session.call("SELECT", database)
            session.call(*INDEX)
        for size in (4096 >> shift for shift in range(12)):  # Fill every gap.
            with pytest.raises(NodeRefused, match="bytes of module metadata"):
                for number in range(10):
                    session.call("FT.ALIASADD", f"{number}".ljust(size, "x"), "books")
        node.call("CATALOG", "SET", "users", f"{APPLICATION}\nuser {'x' * 9000} on")
        session.call("FT.DROPINDEX", "books")
    with pytest.raises(NodeRefused, match="bytes of users and settings"):
        node.call("CATALOG", "SET", "users", f"user {'x' * 10_000} on")


@cluster
def test_applications_cannot_hold_up_the_administrators_changes(world: World) -> None:
    def add_alias(name: str) -> None:
        with suppress(NodeRefused), log_in(world, first, "app", "app") as session:
            session.call("FT.ALIASADD", name, "books")

    first, service.PENDING_MAX = world.data_nodes[0], 8
    first.call(*INDEX)
    version = first.call("CATALOG", "SET", "users", APPLICATION)
    for node in world.data_nodes[1:]:
        node.machine.delay_s = 0.02
    for number in range(8):
        world.operator.spawn("alias", partial(add_alias, f"alias{number}"))
    wait_for(world, lambda: first.data.catalog.catalog.stamp.version > version)
    first.call("CATALOG", "SET", "hz", 20)
    assert first.data.catalog.catalog.version_of("setting", "hz") <= version + 4
