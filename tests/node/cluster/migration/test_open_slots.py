"""A migration with CLUSTER SETSLOT and MIGRATE loses no key when either side fails over halfway."""

import signal
import socket
from unittest.mock import patch

import pytest
from click.testing import CliRunner, Result
from pyredis_cluster.cli.commands.main import cli
from pyredis_cluster.client.protocol.errors import ResponseError
from pyredis_cluster.client.transport.connection import Connection
from pyredis_cluster.errors import OperatorError
from pyredis_cluster.gossip.model.slots import SLOT_COUNT, key_slot
from pyredis_cluster.testing import LocalCluster

from tests.node.cluster.test_cluster_processes import in_sync, info
from tests.support.processes import START_TIMEOUT_S, Processes, ServerProcess, is_primary, wait_until

pytestmark = pytest.mark.system

SLOT = key_slot(b"{tag}")
TARGET_SLOT = SLOT_COUNT - 1
KEYS = [b"{tag}%d" % number for number in range(4)]
MOVED_KEYS = KEYS[:2]
FORCED_CLAIM = [("CLUSTER", "DELSLOTS", SLOT), ("CLUSTER", "ADDSLOTS", SLOT), ("CLUSTER", "BUMPEPOCH")]
"""How `redis-cli --cluster fix` makes a node take the slot."""


def node_id(node: ServerProcess) -> bytes:
    return bytes(node.call("CLUSTER", "MYID"))


def open_slots(node: ServerProcess) -> list[bytes]:
    return [word for word in node.call("CLUSTER", "NODES").split() if word.startswith(b"[")]


def fix(node: ServerProcess) -> Result:
    return CliRunner().invoke(cli, ["fix", "--cluster", f"127.0.0.1:{node.port}", "--yes"])


class Migration:
    """Two primaries, and a spare node that can become the replica of either."""

    def __init__(self, processes: Processes, **options: str) -> None:
        options["cluster_migrate_key_by_key"] = "yes"
        self.nodes = [processes.node(cluster_enabled="yes", repl_diskless_sync_delay="0", **options) for _ in range(3)]
        self.source, self.target, self.spare = self.nodes
        for epoch, node in enumerate(self.nodes, 1):
            node.call("CLUSTER", "SET-CONFIG-EPOCH", epoch)
        self.source.call("CLUSTER", "ADDSLOTSRANGE", 0, TARGET_SLOT - 1)
        self.target.call("CLUSTER", "ADDSLOTS", TARGET_SLOT)
        for node in self.nodes[1:]:
            node.call("CLUSTER", "MEET", "127.0.0.1", self.source.port)
        self.wait_until_ok()
        for key in KEYS:
            self.source.call("SET", key, key)

    def wait_until_ok(self) -> None:
        def is_ok(node: ServerProcess) -> bool:
            members = node.call("CLUSTER", "NODES")
            is_complete = members.count(b"\n") == len(self.nodes)
            is_stable = is_complete and b"learner" not in members and b"fail" not in members
            return is_stable and info(node)["cluster_state"] == "ok" and in_sync(node)

        wait_until(lambda: all(map(is_ok, self.nodes)), "the cluster is healthy")

    def add_replica(self, primary: ServerProcess) -> None:
        self.spare.call("CLUSTER", "REPLICATE", node_id(primary))
        wait_until(lambda: all(b"slave" in node.call("CLUSTER", "NODES") for node in self.nodes), "all see the replica")
        self.wait_until_ok()

    def move_some_keys(self) -> None:
        self.target.call("CLUSTER", "SETSLOT", SLOT, "IMPORTING", node_id(self.source))
        self.source.call("CLUSTER", "SETSLOT", SLOT, "MIGRATING", node_id(self.target))
        self.source.call("MIGRATE", "127.0.0.1", self.target.port, "", 0, 10_000, "KEYS", *MOVED_KEYS)

    def abort(self) -> None:
        for node in (self.source, self.target):
            node.call("CLUSTER", "SETSLOT", SLOT, "STABLE")

    def fail_over_to(self, replica: ServerProcess) -> None:
        replica.call("CLUSTER", "FAILOVER")
        wait_until(lambda: sum(map(is_primary, self.nodes)) == 2 and is_primary(replica), "the replica has taken over")
        self.wait_until_ok()

    def migrate_atomically(self, slot: int, source: ServerProcess, target: ServerProcess) -> dict[bytes, bytes]:
        source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", node_id(target))

        def ended_job() -> dict[bytes, bytes] | None:
            fields = source.call("CLUSTER", "GETSLOTMIGRATIONS")[0]
            job = dict(zip(fields[::2], fields[1::2], strict=True))
            return job if job[b"state"] in (b"success", b"failed") else None

        return dict(wait_until(ended_job, "the migration has ended"))


def assert_all_keys_are_served(source: ServerProcess, target: ServerProcess) -> None:
    wait_until(lambda: open_slots(source) == [b"[%d->-%b]" % (SLOT, node_id(target))], "the source knows its target")
    assert [source.call("GET", key) for key in KEYS[2:]] == KEYS[2:]
    for key in MOVED_KEYS:
        with pytest.raises(ResponseError, match=f"ASK {SLOT} 127.0.0.1:{target.port}"):
            source.call("GET", key)
        with Connection("127.0.0.1", target.port) as link:
            assert link.pipeline([("ASKING",), ("GET", key)])[1] == key


@pytest.mark.exhaustive
@pytest.mark.parametrize("side", ["source", "target"])
@pytest.mark.parametrize("learned_from", ["stream", "full sync", "rdb", "aof"])
def test_promoted_replica_continues_the_migration(processes: Processes, side: str, learned_from: str) -> None:
    persistence = {"rdb": {"save": "3600 1"}, "aof": {"appendonly": "yes", "aof_use_rdb_preamble": "no"}}
    migration = Migration(processes, **persistence.get(learned_from, {}))
    primary, replica = getattr(migration, side), migration.spare
    if learned_from == "stream":
        migration.add_replica(primary)
        migration.move_some_keys()
    else:
        migration.move_some_keys()
        migration.add_replica(primary)
    if learned_from in persistence:
        wait_until(lambda: replica.info("persistence").get("aof_initial_rewrite_pending") != "1", "the AOF exists")
        replica.kill(signal.SIGTERM)
        replica.start()
        migration.wait_until_ok()
    migration.fail_over_to(replica)
    assert_all_keys_are_served(**{"source": migration.source, "target": migration.target, side: replica})
    migration.fail_over_to(primary)
    assert_all_keys_are_served(migration.source, migration.target)


def test_replica_of_the_target_hides_the_keys_of_an_atomic_import(processes: Processes) -> None:
    migration = Migration(processes)
    migration.add_replica(migration.target)
    replica = migration.spare

    def visible() -> list[object]:
        scanned = replica.call("SCAN", 0, "COUNT", SLOT_COUNT)[1]
        return [replica.call("DBSIZE"), sorted(replica.call("KEYS", "*")), sorted(scanned)]

    with Connection("127.0.0.1", migration.target.port) as link:
        link.call("CLUSTER", "SYNCSLOTS", "ESTABLISH", node_id(migration.source), "job", "SLOTSRANGE", SLOT, SLOT)
        link.call("SET", KEYS[0], "partial")
        wait_until(lambda: replica.call("CLUSTER", "COUNTKEYSINSLOT", SLOT), "the replica has the key")
        assert (visible(), replica.call("RANDOMKEY")) == ([0, [], []], None)
    wait_until(lambda: "db0" not in replica.info("keyspace"), "the abandoned import is purged")
    assert migration.migrate_atomically(SLOT, migration.source, migration.target)[b"state"] == b"success"
    wait_until(lambda: visible() == [len(KEYS), KEYS, KEYS], "the replica lists the keys")


@pytest.mark.parametrize("is_atomic", [True, False])
def test_replica_of_the_source_invalidates_a_cached_miss(processes: Processes, is_atomic: bool) -> None:
    migration = Migration(processes)
    migration.add_replica(migration.source)
    with socket.create_connection(("127.0.0.1", migration.spare.port), START_TIMEOUT_S) as sock:
        sock.sendall(b"HELLO 3\r\nREADONLY\r\nCLIENT TRACKING ON\r\nGET {tag}missing\r\n")
        lines = sock.makefile("rb")
        assert b"_\r\n" in lines
        if is_atomic:
            migration.migrate_atomically(SLOT, migration.source, migration.target)
        else:
            migration.move_some_keys()
        assert b"{tag}missing\r\n" in lines


def test_replica_of_the_source_redirects_reads_of_moved_keys(processes: Processes) -> None:
    migration = Migration(processes)
    migration.add_replica(migration.source)
    migration.move_some_keys()
    wait_until(lambda: migration.spare.call("DBSIZE") == len(KEYS) - len(MOVED_KEYS), "the replica has the deletions")
    with Connection("127.0.0.1", migration.spare.port) as link:
        link.call("READONLY")
        assert link.call("GET", KEYS[-1]) == KEYS[-1]
        with pytest.raises(ResponseError, match=f"ASK {SLOT} 127.0.0.1:{migration.target.port}"):
            link.call("GET", MOVED_KEYS[0])
        with pytest.raises(ResponseError, match="TRYAGAIN"):
            link.call("MGET", *KEYS)


def test_promoted_replica_does_not_reopen_a_closed_slot(processes: Processes) -> None:
    migration = Migration(processes)
    migration.add_replica(migration.source)
    migration.move_some_keys()
    migration.abort()
    migration.fail_over_to(migration.spare)
    assert open_slots(migration.spare) == []


def test_slot_cannot_be_opened_over_keys_that_await_their_purge(processes: Processes) -> None:
    migration = Migration(processes)
    source, promoted = migration.source, migration.spare
    source_id = node_id(source)
    migration.add_replica(migration.target)
    migration.move_some_keys()
    migration.abort()
    migration.wait_until_ok()
    # Without a majority, the promoted replica cannot confirm that the keys are another node's.
    source.kill(signal.SIGSTOP)
    migration.target.kill(signal.SIGSTOP)
    promoted.call("CLUSTER", "FAILOVER", "TAKEOVER")
    wait_until(lambda: is_primary(promoted), "the replica has taken over")
    for action in ("IMPORTING", source_id), ("NODE", node_id(promoted)):
        with pytest.raises(ResponseError, match="still being removed"):
            promoted.call("CLUSTER", "SETSLOT", SLOT, *action)
    source.kill(signal.SIGCONT)
    migration.target.kill(signal.SIGCONT)
    wait_until(lambda: promoted.call("CLUSTER", "COUNTKEYSINSLOT", SLOT) == 0, "the keys are purged")
    promoted.call("CLUSTER", "SETSLOT", SLOT, "IMPORTING", source_id)


@pytest.mark.parametrize("is_loading", [True, False])
def test_primary_that_loses_its_slots_in_two_steps_becomes_a_complete_replica(
    processes: Processes, is_loading: bool
) -> None:
    migration = Migration(processes, appendonly="yes", key_load_delay="50000", enable_debug_command="yes")
    old, new = migration.source, migration.spare
    migration.add_replica(old)
    for field in range(100):
        old.call("HSET", "{tag}hash", field, "x" * 50_000)
    migration.wait_until_ok()
    old.kill()
    wait_until(lambda: is_primary(new), "the replica has taken over")
    new.call("CLUSTER", "DELSLOTS", 0)
    for node in (new, migration.target):
        node.kill(signal.SIGSTOP)
    with patch.object(old, "is_responding", lambda: "on AOF loading" in old.log()):
        old.start()
    wait_until(lambda: "db0" in old.info("keyspace"), "some keys are loaded")
    for node in (new, migration.target):
        node.kill(signal.SIGCONT)
    nodes_file = old.directory / "nodes.conf"
    wait_until(lambda: " connected 0\n" in nodes_file.read_text(), "the old primary has only one slot left")
    if not is_loading:
        old.call("CONFIG", "SET", "key-load-delay", 0)
        wait_until(
            lambda: old.is_responding() and "db0" not in old.info("keyspace"), "the old primary has purged its keys"
        )
    with Connection("127.0.0.1", new.port) as link:
        link.pipeline([("MULTI",), ("CLUSTER", "DELSLOTS", 0), ("CLUSTER", "ADDSLOTS", 0), ("EXEC",)])
    wait_until(lambda: not is_primary(old), "the old primary has lost its last slot")
    old.call("CONFIG", "SET", "key-load-delay", 0)
    wait_until(lambda: old.info("replication").get("master_link_status") == "up", "it has synchronized")
    assert old.call("DEBUG", "DIGEST") == new.call("DEBUG", "DIGEST")


def test_importing_state_survives_a_crash(processes: Processes) -> None:
    migration = Migration(processes, appendonly="yes")
    migration.move_some_keys()
    migration.target.kill()
    migration.target.start()
    migration.wait_until_ok()
    assert_all_keys_are_served(migration.source, migration.target)


def test_importing_node_stays_a_primary_without_slots(processes: Processes) -> None:
    migration = Migration(processes)
    migration.move_some_keys()
    assert migration.migrate_atomically(TARGET_SLOT, migration.target, migration.source)[b"state"] == b"success"
    migration.wait_until_ok()
    assert is_primary(migration.target)
    assert_all_keys_are_served(migration.source, migration.target)


def test_atomic_migration_does_not_delete_the_keys_of_an_aborted_one(processes: Processes) -> None:
    migration = Migration(processes)
    migration.move_some_keys()
    migration.abort()
    job = migration.migrate_atomically(SLOT, migration.source, migration.target)
    assert job[b"state"] == b"failed"
    assert b"pyredis-cluster fix" in job[b"message"]
    assert migration.target.call("CLUSTER", "COUNTKEYSINSLOT", SLOT) == len(MOVED_KEYS)


def add_empty_shard(processes: Processes, migration: Migration) -> ServerProcess:
    """Make a new node the target, with the spare node as its replica, and return it."""
    target = processes.node(cluster_enabled="yes", cluster_migrate_key_by_key="yes", repl_diskless_sync_delay="0")
    target.call("CLUSTER", "MEET", "127.0.0.1", migration.source.port)
    migration.nodes.append(target)
    migration.target = target
    migration.wait_until_ok()
    migration.add_replica(target)
    return target


@pytest.mark.exhaustive
@pytest.mark.parametrize("fault", ["kill", "kill and restart", "SIGTERM", "SHUTDOWN FAILOVER", "CLUSTER FAILOVER"])
def test_replica_of_a_target_without_slots_takes_over(processes: Processes, fault: str) -> None:
    migration = Migration(processes)
    target, replica = add_empty_shard(processes, migration), migration.spare
    migration.move_some_keys()
    wait_until(lambda: replica.call("DBSIZE") == len(MOVED_KEYS), "the replica has the keys")
    if fault == "CLUSTER FAILOVER":
        replica.call("CLUSTER", "FAILOVER")
    else:
        if fault == "SHUTDOWN FAILOVER":
            target.call("CONFIG", "SET", "shutdown-on-sigterm", "failover")
        target.kill(signal.SIGKILL if fault.startswith("kill") else signal.SIGTERM)
        if fault != "kill and restart":
            wait_until(lambda: is_primary(replica), "the replica has taken over")
        target.start()
    wait_until(lambda: is_primary(replica) and not is_primary(target), "the roles have changed")
    migration.wait_until_ok()
    assert_all_keys_are_served(migration.source, replica)
    assert target.call("DBSIZE") == len(MOVED_KEYS)


def test_replica_stays_with_an_importing_primary_that_gives_away_its_last_slot(processes: Processes) -> None:
    migration = Migration(processes)
    migration.add_replica(migration.target)
    migration.move_some_keys()
    assert migration.migrate_atomically(TARGET_SLOT, migration.target, migration.source)[b"state"] == b"success"
    migration.wait_until_ok()
    migration.fail_over_to(migration.spare)
    assert_all_keys_are_served(migration.source, migration.spare)


@pytest.mark.parametrize("database", [0, 1])
def test_target_does_not_take_a_slot_while_the_source_has_keys_in_it(processes: Processes, database: int) -> None:
    migration = Migration(processes, cluster_databases="2")
    source, target = migration.source, migration.target
    claim = ("CLUSTER", "SETSLOT", SLOT, "NODE", node_id(target))
    with Connection("127.0.0.1", source.port) as link:
        link.pipeline([("SELECT", database), ("SET", "{tag}left", "behind")])
        migration.move_some_keys()
        source.call("MIGRATE", "127.0.0.1", target.port, "", 0, 10_000, "KEYS", *KEYS[2:])
        with pytest.raises(ResponseError, match="still holds 1 keys"):
            target.call(*claim)
        assert link.call("MIGRATE", "127.0.0.1", target.port, "{tag}left", database, 10_000) == b"OK"
    if database:
        with pytest.raises(ResponseError, match="database 1 has imported keys"):
            target.call("CLUSTER", "SETSLOT", SLOT, "STABLE")
    assert target.call(*claim) == b"OK"
    with Connection("127.0.0.1", target.port) as link:
        assert link.pipeline([("SELECT", database), ("GET", "{tag}left")])[1] == b"behind"


@pytest.mark.parametrize("event", ["failover", "restart"])
def test_source_that_is_notified_first_keeps_redirecting(processes: Processes, event: str) -> None:
    migration = Migration(processes, appendonly="yes")
    source, target = migration.source, migration.target
    if event == "failover":
        migration.add_replica(source)
    migration.move_some_keys()
    source.call("MIGRATE", "127.0.0.1", target.port, "", 0, 10_000, "KEYS", *KEYS)
    source.call("CLUSTER", "SETSLOT", SLOT, "NODE", node_id(target))
    assert open_slots(source) == []
    if event == "failover":
        migration.fail_over_to(source := migration.spare)
    else:
        source.stop()
        source.start()
        migration.wait_until_ok()
    with pytest.raises(ResponseError, match=f"ASK {SLOT} 127.0.0.1:{target.port}"):
        source.call("GET", KEYS[0])
    assert fix(target).exit_code == 0
    assert target.call("MGET", *KEYS) == KEYS
    assert open_slots(source) == []


def test_node_does_not_take_a_slot_with_keys_that_it_never_imported(processes: Processes) -> None:
    migration = Migration(processes)
    for supposed_owner in (migration.source, migration.spare):
        migration.target.call("CLUSTER", "SETSLOT", SLOT, "NODE", node_id(supposed_owner))
        with pytest.raises(ResponseError, match="still holds 4 keys"):
            migration.target.call("CLUSTER", "SETSLOT", SLOT, "NODE", node_id(migration.target))
    assert migration.source.call("MGET", *KEYS) == KEYS


@pytest.mark.exhaustive
@pytest.mark.parametrize("event", ["none", "failover", "restart"])
def test_source_keeps_its_keys_when_the_target_takes_the_slot_by_force(processes: Processes, event: str) -> None:
    migration = Migration(processes, appendonly="yes")
    source, target = migration.source, migration.target
    if event == "failover":
        migration.add_replica(source)
    migration.move_some_keys()
    with Connection("127.0.0.1", target.port) as link:
        link.pipeline([("MULTI",), *FORCED_CLAIM, ("EXEC",)])
    wait_until(lambda: open_slots(source) == [b"[%d-<-%b]" % (SLOT, node_id(target))], "the source has lost the slot")
    if event == "failover":
        migration.fail_over_to(migration.spare)
    elif event == "restart":
        source.stop()
        source.start()
        migration.wait_until_ok()
    assert fix(target).exit_code == 0
    assert target.call("MGET", *KEYS) == KEYS


@pytest.mark.parametrize("is_aborted", [False, True])
def test_fix_keeps_the_ttl_of_the_copy_that_clients_use(processes: Processes, is_aborted: bool) -> None:
    migration = Migration(processes)
    source, target, key = migration.source, migration.target, KEYS[-1]
    migration.move_some_keys()
    source.call("EXPIRE", key, 1000)
    source.call("MIGRATE", "127.0.0.1", target.port, key, 0, 10_000, "COPY")
    source.call("PERSIST", key)
    if is_aborted:
        migration.abort()
    assert fix(target).exit_code == 0
    owner = source if is_aborted else target
    assert (owner.call("MGET", *KEYS), owner.call("TTL", key)) == (KEYS, -1)


def test_fix_does_not_close_a_slot_whose_target_is_down(processes: Processes) -> None:
    migration = Migration(processes, appendonly="yes")
    migration.move_some_keys()
    migration.target.stop()
    assert "migrating to an unreachable node" in fix(migration.source).output
    migration.target.start()
    migration.wait_until_ok()
    assert_all_keys_are_served(migration.source, migration.target)


def test_fix_collects_stray_keys_from_a_node_whose_last_slot_it_moves(processes: Processes) -> None:
    migration = Migration(processes)
    source, target = migration.source, migration.target
    for slot, sides in ((0, (source, target)), (TARGET_SLOT, (target, source))):
        assert migration.migrate_atomically(slot, *sides)[b"state"] == b"success"
    migration.move_some_keys()
    migration.abort()
    source.call("CLUSTER", "SETSLOT", 0, "IMPORTING", node_id(target))
    target.call("CLUSTER", "SETSLOT", 0, "MIGRATING", node_id(source))
    assert fix(source).exit_code == 0
    assert source.call("MGET", *KEYS) == KEYS


def test_target_does_not_take_a_slot_from_a_source_that_does_not_answer(processes: Processes) -> None:
    migration = Migration(processes, cluster_node_timeout="30000")
    migration.move_some_keys()
    migration.source.kill(signal.SIGSTOP)
    with pytest.raises(ResponseError, match="has not confirmed"):
        migration.target.call("CLUSTER", "SETSLOT", SLOT, "NODE", node_id(migration.target))


def test_keys_of_a_target_without_slots_are_not_overlooked(processes: Processes) -> None:
    migration = Migration(processes)
    target = add_empty_shard(processes, migration)
    migration.move_some_keys()
    migration.source.call("MIGRATE", "127.0.0.1", target.port, "", 0, 10_000, "KEYS", *KEYS[2:])
    with pytest.raises(ResponseError, match="still holds 4 keys"):
        migration.source.call("CLUSTER", "FORGET", node_id(target))
    target.kill(signal.SIGSTOP)
    wait_until(lambda: is_primary(migration.spare), "the replica has taken over")
    target.kill(signal.SIGCONT)  # Otherwise FORGET would already be rejected for the sake of the majority.
    wait_until(lambda: b"fail" not in migration.source.call("CLUSTER", "NODES"), "the old target is back")
    with pytest.raises(ResponseError, match="still holds 4 keys"):
        migration.source.call("CLUSTER", "FORGET", node_id(migration.spare))


def test_reshard_does_not_empty_a_primary_that_holds_stranded_keys(processes: Processes) -> None:
    migration = Migration(processes)
    migration.move_some_keys()
    migration.abort()
    seed, weight = f"127.0.0.1:{migration.source.port}", f"127.0.0.1:{migration.target.port}=0"
    result = CliRunner().invoke(cli, ["rebalance", "--cluster", seed, "--weight", weight, "--yes"])
    assert result.exit_code == 1
    assert "holds 2 keys in slots that it does not own" in " ".join(result.output.split())
    assert migration.target.call("CLUSTER", "COUNTKEYSINSLOT", SLOT) == len(MOVED_KEYS)


def test_add_node_gives_the_node_the_functions_and_databases_of_the_cluster(processes: Processes) -> None:
    member = processes.node(cluster_enabled="yes", cluster_databases="4")
    member.call("CLUSTER", "ADDSLOTSRANGE", 0, SLOT_COUNT - 1)
    small, new = (processes.node(cluster_enabled="yes", cluster_databases=count) for count in "14")
    new.call("FUNCTION", "LOAD", "#!lua name=deleted\nredis.register_function('f', function() end)")
    command = ["add-node", "--cluster", f"127.0.0.1:{member.port}"]
    assert "cluster-databases 4" in CliRunner().invoke(cli, [*command, f"127.0.0.1:{small.port}"]).output
    assert CliRunner().invoke(cli, [*command, f"127.0.0.1:{new.port}"]).exit_code == 0
    assert new.call("FUNCTION", "LIST") == []


def test_fixture_does_not_move_a_slot_to_two_targets() -> None:
    with (
        LocalCluster(3, 0) as cluster,
        cluster.moving_slot("a", cluster.primary_for("b")),
        pytest.raises(OperatorError, match="already being moved"),
    ):
        cluster.move_slot("a", cluster.primary_for("c"))
