"""Modules in real nodes: through the gateway, across migrations and restarts, and where one is missing."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import redis
from pyredis_cluster.client.protocol.errors import ResponseError
from pyredis_cluster.client.transport.connection import Connection
from pyredis_cluster.errors import OperatorError
from pyredis_cluster.local.ports import GATEWAY_PORT_OFFSET
from pyredis_cluster.testing import LocalCluster, Node

from tests.node.modules.conftest import SAMPLE
from tests.node.modules.test_loading import write_module
from tests.support.processes import Processes, wait_until

pytestmark = pytest.mark.system

WRITES = [("TALLY.ADD", "no loaded module has the value type Tally"), ("TALLY.ADD-IN-PLACE", "TALLY.ADD-IN-PLACE")]
"""A command that is replicated as RESTORE, one that is replicated as sent, and how a node that lacks them fails."""


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(shards=2, modules=[SAMPLE], settings={"enable-module-command": "yes"}) as started:
        yield started


@pytest.fixture
def gateway(cluster: LocalCluster) -> Iterator[redis.Redis]:
    with redis.Redis.from_url(cluster.gateway_url.rpartition("/")[0] + "/0") as client:
        yield client


def test_values_follow_migrations_and_failovers(cluster: LocalCluster, gateway: redis.Redis) -> None:
    def other_primary() -> Node:
        return next(
            each for each in (cluster.primary_for(key, 0) for key in "ab") if each is not cluster.primary_for("w", 0)
        )

    def move() -> None:
        cluster.move_slot("w", other_primary(), 0)

    def move_key_by_key() -> None:
        with cluster.moving_slot("w", other_primary(), 0):
            pass

    for count, change in enumerate([move, move_key_by_key, lambda: cluster.failover("w", 0), lambda: None], 1):
        with gateway.pipeline(transaction=count % 2 == 0) as pipeline:
            pipeline.execute_command("TALLY.INCR", "{w}atched:copied")
            pipeline.execute_command("TALLY.ADD-IN-PLACE", "{w}in-place", 1)
            pipeline.execute_command("SAMPLE.WRITE", "{w}called", "INCR $", "INCR {w}undeclared")
            assert pipeline.execute() == [count, count, [count, count]]
        assert gateway.llen("{w}events") == count
        change()


def test_half_moved_slot_rejects_writes_that_may_use_other_keys(cluster: LocalCluster) -> None:
    source = cluster.primary_for("w", 0)
    target = next(each for each in (cluster.primary_for(key, 0) for key in "ab") if each is not source)
    source.call("MSET", "{w}atched:open", 1, "{w}open", 1)
    slot = source.call("CLUSTER", "KEYSLOT", "w")
    source.call("CLUSTER", "SETSLOT", slot, "MIGRATING", target.call("CLUSTER", "MYID"))
    try:
        for args in (
            ("SET", "{w}atched:open", 2),
            ("SAMPLE.WRITE", "{w}open", "INCR $", "INCR {w}new"),
            ("EVAL", "redis.call('INCR', KEYS[1]) redis.call('SAMPLE.WRITE', KEYS[1])", 1, "{w}open"),
        ):
            with pytest.raises(OperatorError, match="TRYAGAIN"):
                source.call(*args)
        assert (source.call("INCR", "{w}open"), source.call("SAMPLE.READ", "{w}atched:open", "GET $")) == (2, [b"1"])
    finally:
        source.call("CLUSTER", "SETSLOT", slot, "STABLE")


@pytest.mark.allow_internal_errors("does not serve")
def test_listener_writes_its_own_keys_in_a_half_moved_slot_only_if_they_are_here(cluster: LocalCluster) -> None:
    source = cluster.primary_for("w", 0)
    target = next(each for each in (cluster.primary_for(key, 0) for key in "ab") if each is not source)
    source.call("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    source.call("SET", "{w}atched:expiring", 1, "PX", 1)
    source.call("RENAME", "{w}atched:by-listener", "{w}renamed")
    slot = source.call("CLUSTER", "KEYSLOT", "w")
    source.call("CLUSTER", "SETSLOT", slot, "MIGRATING", target.call("CLUSTER", "MYID"))
    try:
        source.call("DEBUG", "SET-ACTIVE-EXPIRE", 1)
        wait_until(lambda: source.call("LINDEX", "{w}events", -1) == b"expired {w}atched:expiring", "the listener runs")
        assert source.call("KEYS", "{w}atched:by-listener") == []
    finally:
        source.call("CLUSTER", "SETSLOT", slot, "STABLE")


def test_listener_sees_an_expiry_while_the_cluster_is_down(processes: Processes) -> None:
    node = processes.node(cluster_enabled="yes", enable_debug_command="yes", loadmodule=SAMPLE)

    def wait_for_state(state: bytes) -> None:
        wait_until(lambda: b"cluster_state:" + state in node.call("CLUSTER", "INFO"), "the state changes")

    node.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    wait_for_state(b"ok")
    node.call("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    node.call("SET", "{w}atched:key", 1, "PX", 1)
    node.call("CLUSTER", "DELSLOTS", 0)
    wait_for_state(b"fail")
    node.call("DEBUG", "SET-ACTIVE-EXPIRE", 1)
    wait_until(lambda: node.info("stats")["expired_keys"] == "1", "the key expires")
    node.call("CLUSTER", "ADDSLOTS", 0)
    wait_for_state(b"ok")
    assert node.call("LINDEX", "{w}events", -1) == b"expired {w}atched:key"


def test_gateway_hides_writes_from_the_listeners_of_any_node(cluster: LocalCluster) -> None:
    owner = cluster.primary_for("w", 0)
    before = owner.call("LLEN", "{w}events")
    for node in cluster.nodes:
        with redis.Redis(port=node.port + GATEWAY_PORT_OFFSET, single_connection_client=True) as client:
            client.execute_command("CLIENT", "NO-LISTENERS", "ON")
            client.set("{w}atched:hidden", 1)
    assert owner.call("LLEN", "{w}events") == before


def test_call_cannot_reach_another_shard(cluster: LocalCluster, gateway: redis.Redis) -> None:
    assert cluster.primary_for("a", 0) is not cluster.primary_for("b", 0)
    with pytest.raises(redis.ResponseError, match="a key that this node does not serve"):
        gateway.execute_command("SAMPLE.WRITE", "a", "INCR $", "INCR b")
    assert gateway.mget("a", "b") == [b"1", None]


def test_gateway_loads_a_module_on_all_nodes(cluster: LocalCluster, gateway: redis.Redis, tmp_path: Path) -> None:
    gateway.module_load(write_module(tmp_path / "echo.py"))
    assert [gateway.execute_command("ECHO.SAY", key) for key in "ab"] == [b"one", b"one"]
    gateway.module_unload("echo")
    assert all(node.call("COMMAND", "INFO", "echo.say") == [None] for node in cluster.nodes)


@pytest.mark.parametrize(("command", "reason"), [*WRITES, ("", WRITES[0][1])])
def test_node_does_not_start_on_data_of_a_missing_module(processes: Processes, command: str, reason: str) -> None:
    node = processes.node(appendonly="yes" if command else "no", loadmodule=SAMPLE)
    node.call(command or "TALLY.ADD", "key", 5)
    node.call("SAVE")
    node.stop()
    arguments, node.arguments = node.arguments, node.arguments[:-2]
    with pytest.raises(pytest.fail.Exception, match=reason):
        node.start()
        wait_until(lambda: not node.is_responding(), "the node exits")
    node.arguments = arguments
    node.start()
    assert node.call("TALLY.GET", "key") == 5


@pytest.mark.parametrize(("command", "reason"), WRITES)
def test_replica_does_not_skip_data_of_a_missing_module(processes: Processes, command: str, reason: str) -> None:
    primary = processes.node(loadmodule=SAMPLE, repl_diskless_sync_delay="0")
    replica = processes.node(replicaof=f"127.0.0.1 {primary.port}", enable_module_command="yes")
    primary.call("SET", "before", 1)
    wait_until(lambda: replica.info("keyspace"), "the replica is in sync")
    primary.call(command, "key", 5)
    primary.call("SET", "after", 1)
    wait_until(lambda: reason in replica.log(), "the replica logs the reason")
    assert replica.call("KEYS", "*") == [b"before"]
    replica.call("MODULE", "LOAD", SAMPLE)
    wait_until(lambda: replica.call("GET", "after"), "the replica catches up")
    assert replica.call("TALLY.GET", "key") == 5


@pytest.mark.parametrize(("command", "reason"), WRITES)
def test_promoted_replica_without_the_module_has_whole_transactions_on_disk(
    processes: Processes, command: str, reason: str
) -> None:
    primary = processes.node(loadmodule=SAMPLE, repl_diskless_sync_delay="0")
    replica = processes.node(replicaof=f"127.0.0.1 {primary.port}", appendonly="yes", appendfsync="always")
    primary.call("SET", "counter", 0)
    wait_until(lambda: replica.info("keyspace") and replica.has_complete_aof(), "the replica is in sync")
    with Connection("127.0.0.1", primary.port) as link:
        link.pipeline(each.split() for each in ("INCR counter", "MULTI", "DECR from", f"{command} key 5", "EXEC"))
    wait_until(lambda: reason in replica.log(), "the replica logs the reason")
    replica.call("REPLICAOF", "NO", "ONE")
    wait_until(replica.has_complete_aof, "the AOF is rewritten")
    assert (replica.call("INCR", "counter"), replica.call("GET", "from")) == (2, None)
    primary.stop()
    replica.kill()
    replica.start()
    assert replica.call("MGET", "counter", "from") == [b"2", None]


def test_slot_does_not_migrate_to_a_node_without_the_module() -> None:
    with LocalCluster(shards=2, replicas=0, settings={"enable-module-command": "yes"}) as cluster:
        source = cluster.primary_for("key")
        (target,) = (each for each in cluster.nodes if each is not source)
        source.call("MODULE", "LOAD", SAMPLE)
        source.call("TALLY.INCR", "key")
        with pytest.raises(OperatorError, match=WRITES[0][1]):
            cluster.move_slot("key", target)
        assert source.call("TALLY.GET", "key") == 1
        target.call("MODULE", "LOAD", SAMPLE)
        cluster.move_slot("key", target)
        assert target.call("TALLY.GET", "key") == 1


def test_slot_does_not_migrate_to_a_shard_whose_replica_lacks_the_module() -> None:
    with LocalCluster(shards=2, durability="sync", settings={"enable-module-command": "yes"}) as cluster:
        source = cluster.primary_for("a")
        target = cluster.primary_for("b")
        for node in (source, target, *cluster.replicas_of(source)):
            node.call("MODULE", "LOAD", SAMPLE)
        source.call("TALLY.INCR", "a")
        slot = source.call("CLUSTER", "KEYSLOT", "a")
        source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", target.call("CLUSTER", "MYID"))
        wait_until(lambda: "target dropped out" in str(source.call("CLUSTER", "GETSLOTMIGRATIONS")), "it fails")
        assert source.call("TALLY.GET", "a") == 1


@pytest.fixture
def older_version(tmp_path: Path) -> str:
    """A version of the sample module that knows no negative numbers."""
    code = Path(SAMPLE).read_text().replace("cls(int(data))", "cls(range(100).index(int(data)))")
    (path := tmp_path / "older.py").write_text(code.replace("+= amount", "+= range(100).index(amount)"))
    return str(path)


@pytest.mark.allow_internal_errors("not in range")
@pytest.mark.parametrize(
    ("command", "reason"), [("TALLY.ADD", "invalid Tally value"), ("TALLY.ADD-IN-PLACE", "load that version")]
)
def test_older_version_does_not_skip_a_write_in_the_aof(
    processes: Processes, older_version: str, command: str, reason: str
) -> None:
    node = processes.node(appendonly="yes", loadmodule=SAMPLE)
    node.call(command, "key", -5)
    node.stop()
    node.arguments[-1] = older_version
    with pytest.raises(pytest.fail.Exception, match=reason):
        node.start()
        wait_until(lambda: not node.is_responding(), "the node exits")


@pytest.mark.exhaustive
@pytest.mark.allow_internal_errors("not in range")
@pytest.mark.parametrize("preamble", ["yes", "no"])
@pytest.mark.parametrize("command", ["TALLY.ADD", "TALLY.ADD-IN-PLACE"])
def test_replica_with_an_older_version_never_serves_part_of_a_transaction(
    processes: Processes, older_version: str, command: str, preamble: str
) -> None:
    primary = processes.node(loadmodule=SAMPLE, repl_diskless_sync_delay="0")
    replica = processes.node(
        loadmodule=older_version, appendonly="yes", aof_use_rdb_preamble=preamble, replicaof=f"127.0.0.1 {primary.port}"
    )
    primary.call("SET", "counter", 0)
    wait_until(lambda: replica.info("keyspace"), "the replica is in sync")
    primary.call("EVAL", f"redis.call('INCR', 'counter') redis.call('{command}', 'key', -5)", 0)
    wait_until(lambda: replica.info("replication")["master_link_status"] == "down", "the replica stops")
    for _ in range(2):
        if command == "TALLY.ADD":
            assert replica.call("GET", "counter") == b"0"
        else:
            with pytest.raises(ResponseError, match="MASTERDOWN"):
                replica.call("GET", "counter")
        wait_until(replica.has_complete_aof, "the AOF is rewritten")
        replica.kill()
        replica.start()
    primary.call("DEL", "key")
    wait_until(lambda: replica.info("replication")["master_link_status"] == "up", "the replica syncs again")
    assert replica.call("GET", "counter") == b"1"


@pytest.mark.parametrize(("call", "skips"), [("JSON.SET key $ 1", "no"), ("TALLY.ADD-IN-PLACE key 1", "yes")])
def test_aof_can_be_loaded_after_a_script_has_hidden_a_write(processes: Processes, call: str, skips: str) -> None:
    node = processes.node(appendonly="yes", enable_module_command="yes", aof_skip_failed_commands=skips)
    node.call("SET", "key", "logged")
    node.call("EVAL", "redis.set_repl(redis.REPL_NONE) redis.call('DEL', 'key')", 0)
    node.call("MODULE", "LOAD", SAMPLE)
    with pytest.raises(ResponseError, match="REPL_NONE is not supported"):
        node.call("EVAL", "redis.set_repl(redis.REPL_NONE)", 0)
    node.call(*call.split())
    node.stop()
    node.arguments += ["--loadmodule", SAMPLE]
    node.start()
    assert node.call("GET", "key") == b"logged"


@pytest.mark.allow_internal_errors("not in range")
def test_promotion_accepts_a_partial_transaction_for_good(processes: Processes, older_version: str) -> None:
    primary = processes.node(loadmodule=SAMPLE, repl_diskless_sync_delay="0")
    replica = processes.node(loadmodule=older_version, appendonly="yes", replicaof=f"127.0.0.1 {primary.port}")
    primary.call("SET", "before", 1)
    wait_until(lambda: replica.info("keyspace"), "the replica is in sync")
    primary.call("TALLY.ADD-IN-PLACE", "key", -5)
    wait_until(lambda: replica.info("replication")["master_link_status"] == "down", "the replica stops")
    replica.call("REPLICAOF", "NO", "ONE")
    wait_until(replica.has_complete_aof, "the AOF is rewritten")
    replica.kill()
    replica.start()
    assert replica.call("GET", "before") == b"1"


@pytest.mark.allow_internal_errors
@pytest.mark.parametrize(
    ("defect", "call"),
    [
        ("import sys; sys.modules['jsonpath'] = None", "JSON.NUMINCRBY document $..a 1"),
        ("import sys; sys.modules['re2'] = None", 'JSON.DEL document $[?(@=~"x")]'),
    ],
)
def test_aof_load_stops_at_an_internal_error(processes: Processes, tmp_path: Path, defect: str, call: str) -> None:
    node = processes.node(appendonly="yes", loadmodule=SAMPLE)
    node.call("JSON.SET", "document", "$", '{"a":1,"b":"x"}')
    node.call(*call.split())
    _load_only_by_skipping(node, tmp_path, f"{Path(SAMPLE).read_text()}\n{defect}")
    assert node.call("JSON.GET", "document") == b'{"a":1,"b":"x"}'


def test_aof_load_stops_at_a_command_whose_arity_has_changed(processes: Processes, tmp_path: Path) -> None:
    node = processes.node(appendonly="yes", loadmodule=SAMPLE)
    node.call("TALLY.ADD-IN-PLACE", "skipped", 1)
    node.call("SET", "kept", 1)
    _load_only_by_skipping(node, tmp_path, Path(SAMPLE).read_text().replace("amount: int", "extra: int, amount: int"))
    assert node.call("KEYS", "*") == [b"kept"]


def _load_only_by_skipping(node: Any, tmp_path: Path, module_code: str) -> None:
    """Restart a node with other code for its module, which must need `aof-skip-failed-commands`."""
    node.stop()
    (path := tmp_path / "changed.py").write_text(module_code)
    node.arguments[-1] = str(path)
    with pytest.raises(pytest.fail.Exception, match="that wrote it"):
        node.start()
        wait_until(lambda: not node.is_responding(), "the node exits")
    node.arguments += ["--aof-skip-failed-commands", "yes"]
    node.start()


def test_gateway_aborts_a_transaction_whose_node_lacks_a_command() -> None:
    with LocalCluster(shards=2, replicas=0, settings={"enable-module-command": "yes"}) as cluster:
        entry = cluster.primary_for("a", 0)
        entry.call("MODULE", "LOAD", SAMPLE)
        with Connection("127.0.0.1", entry.port + GATEWAY_PORT_OFFSET) as link:
            replies = link.pipeline(each.split() for each in ("MULTI", "SET b 1", "TALLY.INCR {b}2", "EXEC", "GET b"))
        assert replies[:3] == [b"OK", b"QUEUED", b"QUEUED"]
        assert "EXECABORT" in str(replies[3])
        assert replies[4] is None
