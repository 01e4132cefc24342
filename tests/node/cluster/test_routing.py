"""The redirects and CLUSTER replies of an in-process node match Redis's."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from random import Random
from typing import Any
from unittest.mock import Mock

import hiredis
import pytest
from pyredis_cluster.gossip import admin
from pyredis_cluster.gossip.failover.manual import MANUAL_PAUSE_MS
from pyredis_cluster.gossip.model import slot_set
from pyredis_cluster.gossip.model.member import NodeRecord
from pyredis_cluster.gossip.model.slots import key_slot, pinned_slot_of
from pyredis_cluster.node.config.config import Config
from pyredis_cluster.node.execution.client import CLIENT_PRIMARY, Client
from pyredis_cluster.node.main import create_server

from tests.support.processes import free_port

OTHER, REPLICA = "b" * 40, "c" * 40
MINE = slot_set.range_mask(0, 8191)
THEIRS = slot_set.ALL_SLOTS & ~MINE


class ClusterNode:
    """A cluster node that owns slots 0-8191; node b owns the others and has replica c."""

    def __init__(self, directory: Path, **values: str) -> None:
        values.setdefault("cluster_migrate_key_by_key", "yes")
        path = str(directory / "nodes.conf")
        self.server = create_server(
            Config(
                cluster_enabled="yes",
                cluster_durability="async",
                port=str(free_port()),
                cluster_config_file=path,
                **values,
            )
        )
        self.cluster = self.server.cluster
        self.core = self.cluster.core
        self.core.merge(NodeRecord(OTHER, 1, "127.0.0.2", 7001, 17001, "b.example", "", "b" * 40, "", 2, THEIRS, 0))
        self.core.merge(NodeRecord(REPLICA, 1, "127.0.0.3", 7002, 17002, "", "", "b" * 40, OTHER))
        self.core.change_self(ip="127.0.0.1", slots=MINE, config_epoch=1)
        self.cluster.driver.apply_effects()
        self.client = self.server.create_client()

    def close(self) -> None:
        self.server.bus.close()
        self.cluster.driver.close()

    def ask(self, *args: bytes | str | int, client: Client | None = None) -> Any:
        client = client or self.client
        encoded = [arg if isinstance(arg, bytes) else str(arg).encode() for arg in args]
        client.out.clear()
        self.server.dispatcher.run(client, [encoded])
        reader = hiredis.Reader()
        reader.feed(bytes(client.out))
        return reader.gets()

    def error(self, *args: bytes | str | int) -> str:
        reply = self.ask(*args)
        assert isinstance(reply, hiredis.ReplyError), reply
        return str(reply)


@pytest.fixture
def node(tmp_path: Path) -> Iterator[ClusterNode]:
    found = ClusterNode(tmp_path)
    yield found
    if found.server.replication.link is not None:
        found.server.replication.link.close()
    found.close()


def key_in(mask: int, tail: str = "") -> str:
    """Return a key whose hash tag maps to one of the slots in `mask`."""
    number = next(number for number in range(100_000) if mask >> key_slot(b"%d" % number) & 1)
    return f"{{{number}}}{tail}"


HERE, THERE = key_in(MINE), key_in(THEIRS)
HERE_SLOT, THERE_SLOT = key_slot(HERE.encode()), key_slot(THERE.encode())


def test_own_slots_are_served_and_others_are_redirected(node: ClusterNode) -> None:
    assert node.ask("SET", HERE, "v") == b"OK"
    assert node.ask("GET", HERE) == b"v"
    assert node.error("GET", THERE) == f"MOVED {THERE_SLOT} 127.0.0.2:7001"
    assert node.error("MSET", THERE, 1, THERE + "x", 2) == f"MOVED {THERE_SLOT} 127.0.0.2:7001"


def test_keys_in_several_slots_are_rejected(node: ClusterNode) -> None:
    assert node.error("MGET", HERE, THERE) == "CROSSSLOT Keys in request don't hash to the same slot"


@pytest.mark.parametrize(
    ("kind", "endpoint"), [("ip", "127.0.0.2"), ("hostname", "b.example"), ("unknown-endpoint", "")]
)
def test_redirects_name_the_preferred_endpoint(node: ClusterNode, kind: str, endpoint: str) -> None:
    assert node.ask("CONFIG", "SET", "cluster-preferred-endpoint-type", kind) == b"OK"
    assert node.error("GET", THERE) == f"MOVED {THERE_SLOT} {endpoint}:7001"
    owner = node.ask("CLUSTER", "SLOTS")[1][2]
    assert owner[0] == (None if kind == "unknown-endpoint" else endpoint.encode())


def test_migrating_slot_gives_ask_for_missing_keys_and_tryagain_for_mixed_ones(node: ClusterNode) -> None:
    node.ask("SET", HERE, "v")
    assert node.ask("CLUSTER", "SETSLOT", HERE_SLOT, "MIGRATING", OTHER) == b"OK"
    assert node.ask("GET", HERE) == b"v"
    assert node.error("GET", HERE + "gone") == f"ASK {HERE_SLOT} 127.0.0.2:7001"
    assert node.error("MGET", HERE, HERE + "gone") == ("TRYAGAIN Multiple keys request during rehashing of slot")
    assert node.ask("CLUSTER", "SETSLOT", HERE_SLOT, "STABLE") == b"OK"
    assert node.ask("GET", HERE + "gone") is None


@pytest.mark.parametrize("is_open", [False, True])
def test_loaded_keys_of_a_foreign_slot_are_purged_unless_it_is_importing(node: ClusterNode, is_open: bool) -> None:
    node.server.keyspace.databases[0].set(THERE.encode(), b"half of a value")
    if is_open:
        node.ask("CLUSTER", "SETSLOT", THERE_SLOT, "IMPORTING", OTHER)
    node.server._data_effects.on_data_loaded()
    node.server.migrations.purge.run_slice()
    assert node.ask("DBSIZE") == is_open


def test_importing_slot_is_served_for_one_command_after_asking(node: ClusterNode) -> None:
    assert node.ask("CLUSTER", "SETSLOT", THERE_SLOT, "IMPORTING", OTHER) == b"OK"
    assert node.error("SET", THERE, "v").startswith("MOVED")
    assert node.ask("ASKING") == b"OK"
    assert node.ask("SET", THERE, "v") == b"OK"
    assert node.error("GET", THERE).startswith("MOVED")
    node.ask("ASKING")
    assert node.error("MGET", THERE, THERE + "other").startswith("TRYAGAIN")


def test_redirect_of_a_queued_command_aborts_the_transaction(node: ClusterNode) -> None:
    assert node.ask("MULTI") == b"OK"
    assert node.error("SET", THERE, "v").startswith("MOVED")
    assert node.error("EXEC").startswith("EXECABORT")


def test_exec_checks_all_keys_again(node: ClusterNode) -> None:
    node.ask("MULTI")
    assert node.ask("SET", HERE, "v") == b"QUEUED"
    other_slot = key_in(MINE & ~(1 << HERE_SLOT))
    assert node.ask("SET", other_slot, "v") == b"QUEUED"
    assert node.error("EXEC").startswith("CROSSSLOT")
    assert node.ask("EXISTS", HERE) == 0
    assert node.error("EXEC") == "ERR EXEC without MULTI"


def test_a_slot_lost_between_multi_and_exec_is_redirected(node: ClusterNode) -> None:
    node.ask("MULTI")
    assert node.ask("SET", HERE, "v") == b"QUEUED"
    node.core.merge(
        NodeRecord(OTHER, 2, "127.0.0.2", 7001, 17001, "b.example", "", "b" * 40, "", 9, THEIRS | 1 << HERE_SLOT, 0)
    )
    node.cluster.driver.apply_effects()
    assert node.error("EXEC") == f"MOVED {HERE_SLOT} 127.0.0.2:7001"


def test_a_transaction_of_a_demoted_primary_is_redirected_not_aborted(node: ClusterNode) -> None:
    node.ask("MULTI")
    assert node.ask("SET", HERE, "v") == b"QUEUED"
    other = NodeRecord(OTHER, 2, "127.0.0.2", 7001, 17001, "b.example", "", "b" * 40, "", 9, slot_set.ALL_SLOTS, 0)
    node.core.merge(other)
    node.cluster.driver.apply_effects()
    assert node.server.state.is_replica
    assert node.error("EXEC") == f"MOVED {HERE_SLOT} 127.0.0.2:7001"


@pytest.mark.usefixtures("plane")
def test_shard_channels_keep_their_slots_in_an_unsharded_database(tmp_path: Path) -> None:
    node = ClusterNode(tmp_path, cluster_databases="16", cluster_unsharded_databases="1-15")
    node.ask("SELECT", next(database for database in range(1, 16) if MINE >> pinned_slot_of(database) & 1))
    assert node.ask("SET", "a", 1) == b"OK"
    assert node.ask("SPUBLISH", "b", "here") == 0
    assert "non local key" in node.error("EVAL", "return redis.call('SPUBLISH', 'a', 'lost')", 0)
    for command in (["SPUBLISH", "a", "lost"], ["SSUBSCRIBE", "a"]):
        assert node.error(*command).startswith(f"MOVED {key_slot(b'a')} ")
    node.ask("MULTI")
    assert node.error("SPUBLISH", "a", "lost").startswith("MOVED")
    node.close()


@pytest.fixture
def multi_database_node(tmp_path: Path, plane: str) -> Iterator[ClusterNode]:
    """Yield a node whose databases 0 and 1 are sharded, and whose others are not."""
    found = ClusterNode(tmp_path, cluster_databases="16", cluster_unsharded_databases="2-15")
    yield found
    found.close()


LOCAL_DATABASE = next(index for index in range(2, 16) if MINE >> pinned_slot_of(index) & 1)
FOREIGN_DATABASE = next(index for index in range(2, 16) if THEIRS >> pinned_slot_of(index) & 1)


def transact(node: ClusterNode, *commands: str) -> list[Any]:
    """Return the replies to the commands inside MULTI and to EXEC, with only the code of each error."""
    replies = [node.ask(*command.split()) for command in ("MULTI", *commands, "EXEC")]
    return [str(reply).split()[0] if isinstance(reply, hiredis.ReplyError) else reply for reply in replies[1:]]


def test_no_transaction_stores_a_key_in_a_foreign_slot(multi_database_node: ClusterNode) -> None:
    node, random = multi_database_node, Random(1)
    indexes = [0, 1, LOCAL_DATABASE, FOREIGN_DATABASE, 99]
    commands = [f"{name} {index}" for name in ("SELECT", "SELECT", "MOVE b", "COPY b a DB") for index in indexes]
    commands += ["SET a 1", "SET b 1", "MULTI", "MULTI", "EXEC", "EXEC", "DISCARD", "RESET"] * 3
    for _ in range(5000):
        node.ask(*random.choice(commands).split())
    stored = {(each.index, each.slot_of(key)) for each in node.server.keyspace.databases for key in each.keys()}  # noqa: SIM118
    assert {index for index, _ in stored} == {0, 1, LOCAL_DATABASE}
    assert all(MINE >> slot & 1 for _, slot in stored)


def test_queued_commands_are_routed_in_the_database_that_they_will_use(multi_database_node: ClusterNode) -> None:
    node = multi_database_node
    assert transact(node, f"SELECT {FOREIGN_DATABASE}", "SET b 1")[1:] == ["MOVED", "EXECABORT"]
    assert transact(node, "SET b 1", f"SELECT {LOCAL_DATABASE}", "SET b 1")[-1] == "CROSSSLOT"
    assert node.client.db.index == 0
    assert transact(node, "SET b 0", "SELECT 1", "SET b 1", "SELECT 99", "GET b")[-1][-1] == b"1"
    assert transact(node, f"SELECT {LOCAL_DATABASE}", "SET a 1")[-1] == [b"OK", b"OK"]
    assert node.client.db.index == LOCAL_DATABASE
    assert node.server.keyspace.databases[0].get_raw(b"b") == b"0"


def test_queued_select_is_subject_to_the_acl(multi_database_node: ClusterNode) -> None:
    node, admin_client = multi_database_node, multi_database_node.server.create_client()
    node.ask("ACL", "SETUSER", "app", "on", "nopass", "+@all", "~*", f"db={LOCAL_DATABASE}", client=admin_client)
    node.ask("AUTH", "app", "any")
    assert [node.ask(*each) for each in (["MULTI"], ["SELECT", LOCAL_DATABASE], ["SET", "a", 1])][-1] == b"QUEUED"
    node.ask("ACL", "SETUSER", "app", "resetdbs", "db=0", client=admin_client)
    assert [str(reply).split()[0] for reply in node.ask("EXEC")] == ["NOPERM", "MOVED"]


def test_open_slot_is_checked_in_every_database_that_is_used(multi_database_node: ClusterNode) -> None:
    node = multi_database_node
    node.ask("SET", "b", "only in database 0")
    node.ask("CLUSTER", "SETSLOT", key_slot(b"b"), "MIGRATING", OTHER)
    assert transact(node, "SELECT 1", "INCR b")[1] == "ASK"
    assert node.error("MOVE", "b", 1).startswith("TRYAGAIN")
    assert node.error("COPY", "b", "b", "DB", 1).startswith("TRYAGAIN")
    assert transact(node, "SPUBLISH {b}channel text", "EXISTS b")[-1] == [0, 1]


def test_replay_does_not_depend_on_which_databases_are_sharded(multi_database_node: ClusterNode) -> None:
    node = multi_database_node
    node.client.flags |= CLIENT_PRIMARY
    node.ask("MSET", "b", 1, "c", 2)
    node.ask("RPUSH", "names", "b", "c")
    assert node.ask("SORT", "names", "ALPHA", "GET", "*", "STORE", "values") == 2
    assert node.ask("COPY", "b", "b", "DB", FOREIGN_DATABASE) == node.ask("MOVE", "c", FOREIGN_DATABASE) == 1


def test_script_on_the_target_cannot_use_a_key_that_may_be_on_the_source(multi_database_node: ClusterNode) -> None:
    node = multi_database_node
    node.ask("CLUSTER", "SETSLOT", key_slot(b"a"), "IMPORTING", OTHER)
    for script in ("redis.call('INCR', '{a}undeclared')", "redis.call('SELECT', 1) redis.call('INCR', KEYS[1])"):
        node.ask("ASKING")
        assert "non local key" in node.error("EVAL", script, 1, "a")
    node.ask("ASKING")
    assert node.ask("EVAL", "return redis.call('INCR', KEYS[1])", 1, "a") == 1


def test_watch_fails_when_the_slot_of_a_missing_key_moves(node: ClusterNode) -> None:
    node.ask("WATCH", "b")
    claim = replace(node.core.nodes[OTHER].record, version=2, slots=THEIRS | 1 << key_slot(b"b"))
    node.core.merge(claim)
    node.cluster.driver.apply_effects()
    assert transact(node, "PING")[-1] is None


def test_write_is_rejected_after_its_transaction_gave_the_slot_away(node: ClusterNode) -> None:
    node.ask("MULTI")
    node.ask("CLUSTER", "SETSLOT", HERE_SLOT, "NODE", OTHER)
    node.ask("INCR", HERE)
    assigned, written = node.ask("EXEC")
    assert (assigned, str(written)) == (b"OK", f"MOVED {HERE_SLOT} 127.0.0.2:7001")
    assert node.ask("DBSIZE") == 0


def test_queued_asking_ends_with_its_transaction(node: ClusterNode) -> None:
    node.ask("CLUSTER", "SETSLOT", key_slot(b"a"), "IMPORTING", OTHER)
    transact(node, "ASKING")
    assert node.error("SET", "a", 1).startswith("MOVED")


def test_keyless_script_is_redirected_to_the_owner_of_an_unsharded_database(tmp_path: Path) -> None:
    node = ClusterNode(tmp_path, cluster_databases="16", cluster_unsharded_databases="1-15")
    homes = {pinned_slot_of(database): database for database in range(1, 16)}
    there, here = max(homes), min(homes)
    assert node.ask("EVAL", "return 1", 0) == 1
    node.ask("SELECT", homes[here])
    assert node.ask("EVAL", "return 1", 0) == 1
    node.ask("SELECT", homes[there])
    assert node.error("EVAL", "return 1", 0) == f"MOVED {there} 127.0.0.2:7001"
    node.close()


def test_asking_lasts_for_a_whole_transaction(node: ClusterNode) -> None:
    assert node.ask("CLUSTER", "SETSLOT", THERE_SLOT, "IMPORTING", OTHER) == b"OK"
    for command in (("ASKING",), ("MULTI",), ("SET", THERE, "v"), ("GET", THERE)):
        node.ask(*command)
    assert node.ask("EXEC") == [b"OK", b"v"]
    assert node.error("GET", THERE).startswith("MOVED")


def test_any_command_consumes_asking(node: ClusterNode) -> None:
    assert node.ask("CLUSTER", "SETSLOT", THERE_SLOT, "IMPORTING", OTHER) == b"OK"
    for between in (("PING",), ("NOSUCH",), ("GET", HERE)):
        node.ask("ASKING")
        node.ask(*between)
        assert node.error("GET", THERE).startswith("MOVED")


def test_blocked_client_that_sent_asking_is_served(node: ClusterNode) -> None:
    assert node.ask("CLUSTER", "SETSLOT", THERE_SLOT, "IMPORTING", OTHER) == b"OK"
    waiting = node.server.create_client()
    node.ask("ASKING", client=waiting)
    node.ask("BLPOP", THERE, 0, client=waiting)
    assert waiting.blocked is not None
    node.ask("ASKING")
    assert node.ask("RPUSH", THERE, "x") == 1
    assert bytes(waiting.out).endswith(b"$1\r\nx\r\n")


def test_an_unassigned_slot_is_down(node: ClusterNode) -> None:
    node.ask("CONFIG", "SET", "cluster-require-full-coverage", "no")
    assert node.ask("CLUSTER", "DELSLOTS", HERE_SLOT) == b"OK"
    assert node.error("GET", HERE) == "CLUSTERDOWN Hash slot not served"


def test_unreleased_slot_allows_neither_reads_nor_writes(node: ClusterNode) -> None:
    slot = key_slot(THERE.encode())
    admin.claim_slots(node.core, 1 << slot, 9, node.cluster.driver.now_ms())
    node.cluster.driver.apply_effects()
    assert node.error("GET", THERE) == node.error("SET", THERE, "x") == "CLUSTERDOWN Hash slot not served"
    node.ask("CLIENT", "PAUSE", 1000, "WRITE")
    assert node.ask("GET", HERE) is None
    waiting = node.server.create_client()
    node.server.dispatcher.run(waiting, [[b"SET", THERE.encode(), b"x"]])
    assert (waiting.out, waiting.blocked is not None) == (b"", True)
    node.core.merge(NodeRecord(OTHER, 2, "127.0.0.2", 7001, 17001, "", "", "b" * 40, "", 2, THEIRS & ~(1 << slot), 0))
    node.cluster.driver.apply_effects()
    node.ask("CLIENT", "UNPAUSE")
    assert node.ask("SET", THERE, "x") == b"OK"


def test_down_cluster_serves_reads_only_if_configured(node: ClusterNode) -> None:
    node.core.merger.mark_failed(node.core.nodes[OTHER], origin=False)
    node.cluster.driver.apply_effects()
    assert node.error("GET", HERE) == "CLUSTERDOWN The cluster is down"
    node.ask("CONFIG", "SET", "cluster-allow-reads-when-down", "yes")
    assert node.ask("GET", HERE) is None
    assert node.error("SET", HERE, 1) == "CLUSTERDOWN The cluster is down and only accepts read commands"
    node.ask("CONFIG", "SET", "cluster-require-full-coverage", "no")
    assert node.ask("SET", HERE, 1) == b"OK"


def test_replica_serves_reads_after_readonly(node: ClusterNode) -> None:
    assert node.ask("CLUSTER", "FLUSHSLOTS") == b"OK"
    node.core.merge(
        NodeRecord(OTHER, 2, "127.0.0.2", 7001, 17001, "b.example", "", "b" * 40, "", 2, slot_set.ALL_SLOTS, 0)
    )
    assert node.ask("CLUSTER", "REPLICATE", OTHER) == b"OK"
    assert node.error("GET", HERE).startswith("MOVED")
    assert node.ask("READONLY") == b"OK"
    assert node.ask("GET", HERE) is None
    assert node.error("SET", HERE, 1).startswith("MOVED")
    assert node.ask("READWRITE") == b"OK"
    assert node.error("GET", HERE).startswith("MOVED")


def test_blocked_client_is_redirected_when_its_slot_moves(node: ClusterNode) -> None:
    assert node.ask("BLPOP", HERE, 0) is False
    node.core.merge(NodeRecord(OTHER, 2, "127.0.0.2", 7001, 17001, "", "", "b" * 40, "", 9, THEIRS | 1 << HERE_SLOT, 0))
    node.cluster.driver.apply_effects()
    assert bytes(node.client.out) == f"-MOVED {HERE_SLOT} 127.0.0.2:7001\r\n".encode()


def test_slots_and_shards_have_redis_shapes(node: ClusterNode) -> None:
    first, second = node.ask("CLUSTER", "SLOTS")
    assert first[:2] == [0, 8191]
    assert first[2] == [b"127.0.0.1", node.server.config.port, node.cluster.my_id.encode(), []]
    assert second[2] == [b"127.0.0.2", 7001, OTHER.encode(), [b"hostname", b"b.example"]]
    assert len(second) == 3, "a replica that has replicated nothing yet is not shown"
    shard = dict(zip(*[iter(node.ask("CLUSTER", "SHARDS")[1])] * 2, strict=True))
    assert shard[b"slots"] == [8192, 16383]
    roles = [dict(zip(*[iter(member)] * 2, strict=True)) for member in shard[b"nodes"]]
    assert [role[b"role"] for role in roles] == [b"master", b"replica"]
    assert roles[1][b"health"] == b"loading"


def test_info_counts_slots_and_nodes(node: ClusterNode) -> None:
    lines = node.ask("CLUSTER", "INFO").decode().split("\r\n")
    info = dict(line.split(":") for line in lines if line)
    assert info["cluster_state"] == "ok"
    assert info["cluster_slots_assigned"] == info["cluster_slots_ok"] == "16384"
    assert (info["cluster_known_nodes"], info["cluster_size"]) == ("3", "2")


def test_keys_in_slots_are_counted_and_listed(node: ClusterNode) -> None:
    for tail in ("a", "b", "c"):
        node.ask("SET", HERE + tail, 1)
    assert node.ask("CLUSTER", "COUNTKEYSINSLOT", HERE_SLOT) == 3
    assert len(node.ask("CLUSTER", "GETKEYSINSLOT", HERE_SLOT, 2)) == 2
    assert node.ask("CLUSTER", "KEYSLOT", HERE) == HERE_SLOT


@pytest.mark.parametrize(
    ("args", "text"),
    [
        (("ADDSLOTS", "x"), "ERR Invalid or out of range slot"),
        (("ADDSLOTS", "16384"), "ERR Invalid or out of range slot"),
        (("ADDSLOTSRANGE", "5", "1"), "ERR start slot number 5 is greater than end slot number 1"),
        (
            ("ADDSLOTSRANGE", "5", "1", "3"),
            "ERR wrong number of arguments for 'cluster|addslotsrange' command",
        ),
        (("COUNTKEYSINSLOT", "-1"), "ERR Invalid slot"),
        (("GETKEYSINSLOT", "1", "-1"), "ERR Invalid slot or number of keys"),
        (
            ("SETSLOT", "1", "WHAT"),
            "ERR Invalid CLUSTER SETSLOT action or number of arguments. Try CLUSTER HELP",
        ),
        (("FAILOVER", "LATER"), "ERR syntax error"),
        (("RESET", "NOW"), "ERR syntax error"),
        (("REPLICAS", REPLICA), "ERR The specified node is not a master"),
        (("REPLICAS", "x"), "ERR Unknown node x"),
        (("MEET", "127.0.0.9", "x"), "ERR Invalid base port specified: x"),
        (("MEET", "127.0.0.9", "1", "x"), "ERR Invalid bus port specified: x"),
        (("SET-CONFIG-EPOCH", "x"), "ERR value is not an integer or out of range"),
    ],
)
def test_invalid_arguments_give_redis_errors(node: ClusterNode, args: tuple[str, ...], text: str) -> None:
    assert node.error("CLUSTER", *args) == text


def test_cluster_commands_fail_without_cluster_mode() -> None:
    server = create_server(Config())
    client = server.create_client()
    for command in ([b"CLUSTER", b"INFO"], [b"ASKING"], [b"READONLY"]):
        client.out.clear()
        server.dispatcher.run(client, [command])
        assert bytes(client.out) == b"-ERR This instance has cluster support disabled\r\n"


def test_a_second_node_on_the_same_file_is_refused(node: ClusterNode, tmp_path: Path) -> None:
    with pytest.raises(Exception, match="already used by a different Redis Cluster node"):
        ClusterNode(tmp_path)


def test_restarted_node_keeps_its_identity(tmp_path: Path) -> None:
    first = ClusterNode(tmp_path)
    name = first.cluster.my_id
    first.close()
    second = ClusterNode(tmp_path)
    assert second.cluster.my_id == name
    assert {OTHER, REPLICA} <= set(second.core.nodes)
    assert not second.core.health.ok, "it has to hear a majority before it serves"
    second.close()


def test_cluster_reset_is_queued_in_a_transaction(node: ClusterNode) -> None:
    for command in ("MULTI", "CLUSTER RESET HARD", "CLUSTER SET-CONFIG-EPOCH 7"):
        node.ask(*command.split())
    assert len(node.core.nodes) == 3
    assert node.ask("EXEC") == [b"OK", b"OK"]
    assert (len(node.core.nodes), node.core.myself.config_epoch) == (1, 7)


def test_only_the_cores_clock_ends_a_failovers_pause(node: ClusterNode) -> None:
    core, blocking = node.core, node.server.blocking
    core.merge(NodeRecord("d" * 40, 1, "127.0.0.4", 7003, 17003, "", "", core.myself.record.shard_id, core.myself.id))
    core.election.pause.on_start(core.nodes["d" * 40], Mock(body=(1,), offset=0))
    node.cluster.driver.apply_effects()
    blocking.expire(node.server.clock.monotonic_ms + 1000 * MANUAL_PAUSE_MS)
    assert blocking.pauses.active
    core.tick(core.now_ms + MANUAL_PAUSE_MS)
    node.cluster.driver.apply_effects()
    assert not blocking.pauses.active
