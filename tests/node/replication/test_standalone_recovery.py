"""A primary that restarts with less data than a replica overwrites it only if no Sentinel is watching."""

import signal

import pytest
from pyredis_cluster.client.protocol.errors import ResponseError
from pyredis_cluster.client.protocol.resp import Argument, encode_command, to_args
from pyredis_cluster.node.replication.restart_guard import HELLO_CHANNEL

from tests.support.processes import in_sync, wait_until
from tests.support.simulated_processes import SimulatedProcesses, SimulatedServer, in_virtual_time

pytestmark = pytest.mark.exhaustive

OPTIONS = {"repl_diskless_sync_delay": "0", "enable_debug_command": "yes", "repl_ping_replica_period": "600"}


@pytest.mark.parametrize(
    ("channel", "saved", "is_behind"),
    [("__sentinel__:hello", "first", True), ("__sentinel__:hello", "second", False), ("other", None, False)],
)
@in_virtual_time
def test_restarted_primary_yields_only_to_a_monitored_replica_with_more(
    processes: SimulatedProcesses, channel: str, saved: str | None, is_behind: bool
) -> None:
    primary = processes.node(**OPTIONS)
    replica = processes.node(replicaof=f"{primary.host} {primary.port}", **OPTIONS)
    for key in ("synced", "first", "second"):
        primary.call("SET", key, 1)
        wait_until(lambda: in_sync(primary, replica), "the write is replicated")
        if key == saved:
            primary.call("SAVE")
    with replica.connect() as sentinel:
        sentinel.call("SUBSCRIBE", channel)
        replica.kill(signal.SIGSTOP)
        primary.kill()
        primary.start()
        replica.kill(signal.SIGCONT)
        if is_behind:
            wait_until(lambda: "restarted with less data" in primary.log(), "the replica reconnects")
            for command, code in (("PING", "BEHIND"), ("GET first", "MASTERDOWN"), ("SYNC", "MASTERDOWN")):
                with pytest.raises(ResponseError, match=code):
                    primary.call(*command.split())
            assert replica.call("GET", "second") == b"1"
            primary.call("REPLICAOF", "NO", "ONE")
        wait_until(lambda: primary.info("replication")["connected_slaves"] == "1", "the replica is admitted")
        wait_until(lambda: in_sync(primary, replica), "the replica follows")


@pytest.mark.parametrize(
    ("before", "after", "state"),
    [
        ("CLIENT SETNAME sentinel-1-cmd", "PING", "ahead"),
        ("MULTI", "EXEC", "ahead"),  # The server was busy when this Sentinel sent its name.
        ("CLIENT SETNAME operator", "PING", "online"),
    ],
)
@in_virtual_time
def test_empty_primary_yields_to_a_new_replica_only_if_a_sentinel_sent_it(
    processes: SimulatedProcesses, before: str, after: str, state: str
) -> None:
    primary, source = processes.node(**OPTIONS), processes.node(**OPTIONS)
    replica = processes.node(replicaof=f"{source.host} {source.port}", **OPTIONS)
    for key in ("synced", "streamed"):
        source.call("SET", key, 1)
        wait_until(lambda: in_sync(source, replica), "the write is replicated")
    with replica.connect() as hellos, replica.connect() as commands:
        hellos.call("SUBSCRIBE", "__sentinel__:hello")
        commands.pipeline([before.split(), ["SLAVEOF", primary.host, primary.port], [after]])
        wait_until(lambda: f"state={state}" in primary.info("replication").get("slave0", ""), "the replica is listed")


@in_virtual_time
def test_aof_keeps_its_offset_while_no_replica_is_connected(processes: SimulatedProcesses) -> None:
    primary = processes.node(appendonly="yes", **OPTIONS)
    replica = processes.node(replicaof=f"{primary.host} {primary.port}", **OPTIONS)
    for key in ("synced", "streamed"):
        primary.call("SET", key, 1)
        wait_until(lambda: in_sync(primary, replica), "the write is replicated")
    primary.kill(signal.SIGTERM)  # It closes the link before the AOF.
    old_files = primary.read_files()
    primary.start()
    primary.call("SET", "latest", 1)
    wait_until(lambda: in_sync(primary, replica), "the write is replicated")
    full_syncs = primary.info("stats")["sync_full"]
    with replica.connect() as sentinel:
        sentinel.call("SUBSCRIBE", "__sentinel__:hello")
        primary.kill()
        primary.write_files(old_files)
        primary.start()
        wait_until(lambda: "with less data" in primary.log() or in_sync(primary, replica), "the replica reconnects")
    assert (replica.call("GET", "latest"), full_syncs) == (b"1", "0")


@in_virtual_time
def test_replica_keeps_serving_while_it_sets_aside_what_its_primary_has_lost(processes: SimulatedProcesses) -> None:
    primary = processes.node(**OPTIONS)
    replica = processes.node(replicaof=f"{primary.host} {primary.port}", **OPTIONS)
    primary.call("SET", "precious", 1)
    wait_until(lambda: in_sync(primary, replica), "the write is replicated")
    primary.kill()
    primary.start()
    wait_until(lambda: not replica.call("DBSIZE"), "the replica follows")
    assert replica.info("stats")["total_forks"] == "1"
    [saved] = replica.read_files(replica.info("replication")["set_aside_files"].rpartition("/")[2]).values()
    assert b"precious" in saved


@pytest.mark.parametrize("persistence", [{"appendonly": "yes"}, {"save": "3600 1"}], ids=["aof", "rdb"])
@in_virtual_time
def test_replica_remembers_sentinel_and_its_lineage(processes: SimulatedProcesses, persistence: dict[str, str]) -> None:
    primary = processes.node(**OPTIONS)
    replica = processes.node(replicaof=f"{primary.host} {primary.port}", **OPTIONS, **persistence)
    for command in (("SET", "later", 1), ("PUBLISH", HELLO_CHANNEL, "hello")):
        primary.call(*command)
        wait_until(lambda: in_sync(primary, replica), "the command is replicated")
    lineage = primary.info("replication")["repl_lineage"]
    wait_until(lambda: replica.info("persistence")["aof_rewrite_in_progress"] == "0", "the AOF is complete")
    replica.kill(signal.SIGTERM)
    primary.kill()
    primary.start()
    replica.start()
    wait_until(lambda: replica.info("replication").get("sync_conflict") == "behind", "the replica reconnects")
    assert (replica.info("replication")["repl_lineage"], replica.call("GET", "later")) == (lineage, b"1")
    replica.call("REPLICAOF", primary.host, primary.port)
    wait_until(lambda: not replica.call("DBSIZE"), "the operator's choice counts")
    assert primary.call("INCR", "n") == 1


@in_virtual_time
def test_keys_from_before_the_first_replica_outweigh_a_new_write(processes: SimulatedProcesses) -> None:
    primary = processes.node(**OPTIONS)
    primary.call("MSET", *range(200))
    primary.call("PUBLISH", HELLO_CHANNEL, "hello")
    replica = processes.node(replicaof=f"{primary.host} {primary.port}", **OPTIONS)
    wait_until(lambda: in_sync(primary, replica), "the replica follows")
    primary.kill()
    primary.start()
    primary.call("SET", "new", 1)
    wait_until(lambda: replica.info("replication").get("sync_conflict") == "behind", "the replica reconnects")
    assert replica.call("DBSIZE") == 100


def let_redis_extend_a_replicas_aof(
    processes: SimulatedProcesses, checksum: str
) -> tuple[SimulatedServer, SimulatedServer]:
    """Return a primary with n = 2, and its stopped replica, whose files also have x = 1."""
    primary = processes.node(**OPTIONS | {"repl_ping_replica_period": "3600"})
    replica = processes.node(
        replicaof=f"{primary.host} {primary.port}", appendonly="yes", aof_checksum=checksum, **OPTIONS
    )
    for _ in range(2):
        primary.call("INCR", "n")
        wait_until(lambda: in_sync(primary, replica), "the write is replicated")
        wait_until(lambda: replica.info("persistence")["aof_rewrite_in_progress"] == "0", "the AOF is complete")
    replica.call("PUBLISH", HELLO_CHANNEL, "hello")
    replica.kill(signal.SIGTERM)
    foreign = b"*2\r\n$4\r\nINCR\r\n$1\r\nx\r\n"
    [(name, data)] = replica.read_files("*.incr.aof").items()
    replica.write_files({name: data + foreign})
    return primary, replica


@pytest.mark.parametrize("checksum", ["yes", "no"])
@in_virtual_time
def test_commands_that_redis_has_appended_rule_out_a_partial_sync(processes: SimulatedProcesses, checksum: str) -> None:
    primary, replica = let_redis_extend_a_replicas_aof(processes, checksum)
    primary.call("INCR", "n")
    replica.start()
    wait_until(lambda: in_sync(primary, replica), "the replica follows")
    assert replica.call("MGET", "n", "x") == [b"3", None]
    assert replica.info("replication")["set_aside_files"]


@in_virtual_time
def test_monitored_replica_keeps_keys_whose_position_is_unknown(processes: SimulatedProcesses) -> None:
    primary, replica = let_redis_extend_a_replicas_aof(processes, "yes")
    primary.kill()
    replica.start()
    primary.start()
    wait_until(lambda: replica.info("replication").get("sync_conflict") == "diverged", "the replica reconnects")
    assert (replica.call("GET", "n"), primary.call("GET", "n")) == (b"2", None)


@pytest.mark.parametrize(("saved", "state"), [(0, "sync_conflict:behind"), (1, "master_link_status:up")])
@in_virtual_time
def test_primary_that_starts_from_redis_aof_is_copied_unless_it_is_empty(
    processes: SimulatedProcesses, saved: int, state: str
) -> None:
    primary = processes.node(appendonly="yes", **OPTIONS)
    replica = processes.node(replicaof=f"{primary.host} {primary.port}", **OPTIONS)
    primary.call("MSET", *range(20))
    wait_until(lambda: in_sync(primary, replica), "the replica follows")
    replica.call("PUBLISH", HELLO_CHANNEL, "hello")
    primary.kill(signal.SIGTERM)
    [(name, data)] = primary.read_files("*.incr.aof").items()
    primary.write_files({name: data + encode_command(to_args(["DEL", *range(2 * saved, 20)]))})
    wait_until(lambda: replica.info("replication")["master_link_status"] == "down", "the replica notices")
    primary.start()
    wait_until(lambda: state.encode() in replica.call("INFO"), "the replica reconnects")
    assert replica.call("DBSIZE") == (saved or 10)


@in_virtual_time
def test_redis_replica_keeps_what_was_written_under_an_id_that_was_never_saved(processes: SimulatedProcesses) -> None:
    def ask_as_redis(*command: Argument) -> bytes:
        with primary.connect() as redis:
            redis.call("REPLCONF", "listening-port", 6380, "capa", "eof", "capa", "psync2")
            return redis.call(*command)

    primary = processes.node(**OPTIONS)
    for command in (("PUBLISH", HELLO_CHANNEL, "hello"), ("SET", "saved", 1), ("SAVE",)):
        primary.call(*command)
    primary.kill()
    primary.start()
    _, replid, _ = ask_as_redis("PSYNC", "f" * 40, 1000).split()  # An ID of its own, as after an aborted promotion
    primary.kill()
    primary.start()
    with pytest.raises(ResponseError, match="rejects its SYNC"):
        ask_as_redis("SYNC")
    with pytest.raises(ResponseError, match="BEHIND"):
        ask_as_redis("PSYNC", replid, 1000)
