"""Redis's commands on users and settings go to the catalog when they are meant for the whole cluster."""

import re
from dataclasses import replace

import pytest
from pyredis_cluster.admin.connections import AdminConnection
from pyredis_cluster.admin.plan import Address
from pyredis_cluster.errors import NodeRefused, NodeUnreachable, OperatorError
from pyredis_cluster.gossip.model.slots import key_slot
from pyredis_cluster.node.execution.acl.user import hash_password

from tests.simulator.nodes.script import wait_for
from tests.simulator.nodes.world import GATEWAY_PORT, World
from tests.support.simulated import simulated

from .test_catalog import kill, log_in, start

cluster = simulated(topology="cluster", shards=2, replicas=1, password="old")
RUN = "CATALOG", "RUN"


def open_gateway(world: World, user: str = "default", password: str | None = "old") -> AdminConnection:
    address = Address(world.data_nodes[0].machine.ip, GATEWAY_PORT)
    return AdminConnection(address, replace(world.access, username=user, password=password, timeout_ms=20_000))


def ask(connection: AdminConnection, *commands: str) -> list[object]:
    """Return the replies to a pipeline, with errors as their text."""
    replies = connection.pipeline(command.split() for command in commands)
    return [each.message if isinstance(each, Exception) else each for each in replies]


def count_full_syncs(world: World) -> list[str]:
    return [re.findall(r"sync_full:(\d+)", node.call("INFO", "stats").decode())[0] for node in world.data_nodes]


def count_nodes_with(world: World, user: bytes) -> int:
    return sum(node.data.users.get(user) is not None for node in world.data_nodes)


@cluster
def test_gateways_changes_reach_a_node_that_was_down_and_survive_restarts(world: World) -> None:
    gateway, away = open_gateway(world), world.data_nodes[-1]
    ask(gateway, "ACL SETUSER leaver on >pw", "ACL SETUSER app on >pw ~a")
    kill(away)
    changes = "ACL DELUSER leaver nobody", "ACL SETUSER app +get", "CONFIG SET requirepass new MAXMEMORY 1gb"
    assert ask(gateway, *changes, "SET a 1", "SET b 1") == [1, *[b"OK"] * 4]
    world.access = replace(world.access, password="new")
    kill(*world.data_nodes[:-1])
    start(world, *world.data_nodes)
    assert count_nodes_with(world, b"leaver") == 0
    for node in world.data_nodes:
        assert node.data.users.get(b"app").line.endswith(b"~a resetchannels -@all +get")
        assert (node.data.config.maxmemory, node.data.users.default.accepts(b"old")) == (1 << 30, False)


@cluster
def test_rejected_change_has_no_effect(world: World) -> None:
    gateway = open_gateway(world)
    for command, reason in {
        "CONFIG SET hz 20 maxmemory lots": "(possibly related to argument 'maxmemory') - argument must be a memory",
        "CONFIG SET hz 20 nothing 1": "Unknown option",
        "CONFIG SET hz 20 HZ 30": "duplicate parameter",
        "CONFIG SET hz 20 databases 1": "immutable",
        "CONFIG SET hz 20 cluster-durability sync": "belongs to one node",
        "CONFIG SET tls-auth-clients no": "belongs to one node",
        "ACL SETUSER app on -flushal": "Error in ACL SETUSER modifier '-flushal'",
        "ACL SETUSER default -acl": "the last user",
        "ACL SETUSER default -psync": "nodes could no longer log in",
        "ACL DELUSER default": "cannot be removed",
        "CATALOG RUN CONFIG SET hz 20": "cluster support disabled",
    }.items():
        assert reason in ask(gateway, command)[0]
    assert ask(gateway, "MULTI", "ACL SETUSER app on", "EXEC")[-1].startswith("EXECABORT")
    assert world.data_nodes[0].call("CATALOG", "GET") == []
    kill(*world.data_nodes[2:])
    assert ask(gateway, "ACL SETUSER app on")[0].startswith("NOQUORUM")
    start(world, *world.data_nodes[2:])
    assert (count_nodes_with(world, b"app"), world.data_nodes[0].call("CATALOG", "GET")) == (0, [])


@cluster
def test_change_needs_exactly_the_permission_of_its_command(world: World) -> None:
    first = world.data_nodes[0]
    first.call(*RUN, "ACL", "SETUSER", "tuner", "on", ">pw", "+config|set")
    for connection, prefix in (
        (open_gateway(world, "tuner", "pw"), ""),
        (log_in(world, first, "tuner", "pw"), "CATALOG RUN "),
    ):
        allowed, denied = ask(connection, f"{prefix}CONFIG SET hz 20", f"{prefix}ACL SETUSER tuner +@all")
        assert (allowed, denied.split()[0]) == (b"OK", "NOPERM")
    stranger = AdminConnection(first.address, replace(world.access, password=None))
    for reply in ask(stranger, "CATALOG RUN CONFIG SET hz 30", "CATALOG COVERS CONFIG SET hz 30"):
        assert reply.startswith("NOAUTH")
    with pytest.raises(NodeRefused, match="cannot hold"):
        first.call(*RUN, "FLUSHALL")


@cluster
def test_edit_leaves_the_local_changes_of_other_users_alone(world: World) -> None:
    gateway = open_gateway(world)
    ask(gateway, "ACL SETUSER leaver on >pw")
    for node in world.data_nodes:
        node.call("ACL", "DELUSER", "leaver")
    world.data_nodes[0].call("ACL", "SETUSER", "local", "on")
    world.data_nodes[1].call("ACL", "SETUSER", "stray", "on")
    ask(gateway, "ACL SETUSER app on", "ACL DELUSER stray")
    assert [count_nodes_with(world, name) for name in (b"leaver", b"local", b"stray", b"app")] == [0, 1, 0, 4]


@pytest.mark.parametrize("is_direct", [False, True])
@cluster
def test_caller_that_deletes_its_own_user_gets_the_reply(world: World, is_direct: bool) -> None:
    first = world.data_nodes[0]
    first.call(*RUN, "ACL", "SETUSER", "bob", "on", ">pw", "+@all")
    bob = log_in(world, first, "bob", "pw") if is_direct else open_gateway(world, "bob", "pw")
    assert bob.call(*RUN * is_direct, "ACL", "DELUSER", "bob") == 1
    with pytest.raises(NodeUnreachable):
        bob.call("PING")


@pytest.mark.parametrize(
    "changes", [["CONFIG SET requirepass new"], ["ACL SETUSER default >new", "ACL SETUSER default <old"]], ids=str
)
@pytest.mark.parametrize("is_sync", [False, True])
@cluster
def test_replication_follows_a_rotation_of_the_nodes_password(world: World, is_sync: bool, changes: list[str]) -> None:
    gateway, leaked = open_gateway(world), [log_in(world, node, "default", "old") for node in world.data_nodes]
    for connection in leaked:
        connection.call("PING")
    full_syncs = count_full_syncs(world)
    replies = ask(gateway, "SET a 1", "SET b 1", *changes, "INCR a", "INCR b")
    assert replies == [b"OK"] * (2 + len(changes)) + [2, 2]
    world.access = replace(world.access, password="new")
    assert ask(open_gateway(world, password="new"), "SET a 3", "SET b 3", "WAIT 1 2000") == [b"OK", b"OK", 1]
    assert count_full_syncs(world) == full_syncs
    for connection in leaked:
        with pytest.raises(OperatorError):
            connection.call("PING")


@cluster
def test_subscriber_misses_no_message_while_the_nodes_password_rotates(world: World) -> None:
    first, last = world.data_nodes[0], world.data_nodes[-1]
    first.call(*RUN, "ACL", "SETUSER", "app", "on", ">pw", "&*", "+@pubsub")
    (subscriber := log_in(world, last, "app", "pw")).call("SUBSCRIBE", "news")
    first.call(*RUN, "ACL", "SETUSER", "default", ">new")
    world.access = replace(world.access, password="new")
    [link] = (each.client for each in first.data.pubsub.peers._listeners.values())
    wait_for(world, lambda: link.login.password_hashes == (hash_password(b"new"),))
    admin = log_in(world, first, "default", "new")
    assert ask(admin, "CATALOG RUN ACL SETUSER default <old", "PUBLISH news hello") == [b"OK", 0]
    assert subscriber.call("PING") == [b"message", b"news", b"hello"]


@simulated(topology="cluster", directives={"cluster-secret": '""', "cluster-allow-insecure-bus": "yes"})
def test_without_a_secret_only_users_and_passwords_are_rejected(world: World) -> None:
    *rejected, accepted = ask(
        open_gateway(world, password=None), "ACL SETUSER app on", "CONFIG SET requirepass pw", "CONFIG SET hz 20"
    )
    assert ["Without a cluster secret" in reply for reply in rejected] == [True, True]
    assert (accepted, count_nodes_with(world, b"app")) == (b"OK", 0)


@cluster
def test_cluster_commands_list_only_readable_keys(world: World) -> None:
    ask(open_gateway(world), "ACL SETUSER app on >pw ~{b}app +@all", "MSET {b}1 1 {b}app 1 {b}2 1")
    [owner] = (node for node in world.data_nodes if node.core.myself.owned >> key_slot(b"b") & 1)
    app = log_in(world, owner, "app", "pw")
    assert (
        app.call("CLUSTER", "GETKEYSINSLOT", key_slot(b"b"), 1) == app.call("CLUSTERSCAN", "0-{b}-0")[1] == [b"{b}app"]
    )
    app.call("DEL", "{b}app")
    assert app.call("CLUSTER", "GETKEYSINSLOT", key_slot(b"b"), 1) == []
    [target] = (node for node in world.data_nodes if node.core.myself.owned and node is not owner)
    owner.call("CONFIG", "SET", "cluster-migrate-key-by-key", "yes")
    owner.call("CLUSTER", "SETSLOT", key_slot(b"b"), "MIGRATING", target.core.myself.id)
    with pytest.raises(NodeRefused, match="remaining keys"):
        app.call("CLUSTER", "GETKEYSINSLOT", key_slot(b"b"), 1)
    owner.call("CLUSTER", "SETSLOT", key_slot(b"b"), "STABLE")
