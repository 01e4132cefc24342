"""A primary that restarts with less data than a replica overwrites it only if no Sentinel is watching."""

from __future__ import annotations

import signal
from contextlib import ExitStack

import pytest
from pyredis_cluster.client.protocol.errors import ResponseError
from pyredis_cluster.gossip.model.position import Position, parse_position
from pyredis_cluster.node.replication.leadership import HELLO_CHANNEL, HOLD, LEAD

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


@pytest.mark.parametrize(("client_name", "state"), [("sentinel-1-cmd", "ahead"), ("operator", "online")])
@in_virtual_time
def test_empty_primary_yields_to_a_new_replica_only_if_a_sentinel_sent_it(
    processes: SimulatedProcesses, client_name: str, state: str
) -> None:
    primary, source = processes.node(**OPTIONS), processes.node(**OPTIONS)
    replica = processes.node(replicaof=f"{source.host} {source.port}", **OPTIONS)
    for key in ("synced", "streamed"):
        source.call("SET", key, 1)
        wait_until(lambda: in_sync(source, replica), "the write is replicated")
    with replica.connect() as hellos, replica.connect() as commands:
        hellos.call("SUBSCRIBE", "__sentinel__:hello")
        commands.call("CLIENT", "SETNAME", client_name)
        commands.call("SLAVEOF", primary.host, primary.port)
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


def read_position(server: SimulatedServer) -> Position:
    return parse_position(server.info("replication")["data_position"])


def start_pair_with_epoch(processes: SimulatedProcesses) -> tuple[SimulatedServer, SimulatedServer]:
    """Return a primary and its replica, each of which restarts as a primary."""
    primary, replica = processes.node(**OPTIONS), processes.node(**OPTIONS)
    primary.call("PUBLISH", HELLO_CHANNEL, f"{LEAD} 5 1")
    replica.call("REPLICAOF", primary.host, primary.port)
    wait_until(lambda: in_sync(primary, replica), "the replica follows")
    return primary, replica


def announce(server: SimulatedServer, primary: SimulatedServer, config_epoch: int) -> None:
    hello = f"10.0.0.9,26379,{'a' * 40},9,mymaster,{primary.host},{primary.port},{config_epoch}"
    server.call("PUBLISH", HELLO_CHANNEL, hello)


@pytest.mark.parametrize("is_announced", [False, True])
@pytest.mark.parametrize("restarts", [0, 2])
@in_virtual_time
def test_writes_count_under_sentinels_that_grant_no_epoch(
    processes: SimulatedProcesses, is_announced: bool, restarts: int
) -> None:
    old, new = start_pair_with_epoch(processes)
    with ExitStack() as sentinels:
        sentinels.enter_context(new.connect()).call("SUBSCRIBE", HELLO_CHANNEL)
        new.call("REPLICAOF", "NO", "ONE")
        for _ in range(restarts):
            new.call("SAVE")
            new.kill()
            new.start()
            sentinels.enter_context(new.connect()).call("SUBSCRIBE", HELLO_CHANNEL)
            wait_until(lambda: new.info("replication")["leader_state"] == "none", "the wait ends")
        old.call("SET", "tail", "x" * 1000)
        new.call("SET", "stray", "x" * 2000)
        announce(new, old, 5)
        new.call("BLPOP", "nothing", 1)
        assert read_position(new) < read_position(old)
        if is_announced:
            announce(new, new, 1)  # These Sentinels have started again from new files.
            assert read_position(new) > read_position(old)
    old.call("REPLICAOF", new.host, new.port)
    wait_until(lambda: read_position(old).epoch == 2, "the old primary follows")
    new.call("SAVE")
    new.call("SET", "n", 2)
    wait_until(lambda: in_sync(new, old), "the write is replicated")
    new.kill()
    new.start()
    wait_until(lambda: "restarted with less data" in new.log(), "the replica reconnects")
    assert old.call("GET", "n") == b"2"


@in_virtual_time
def test_restart_does_not_let_an_unannounced_primary_serve(processes: SimulatedProcesses) -> None:
    _, promoted = start_pair_with_epoch(processes)
    promoted.call("REPLICAOF", "NO", "ONE")
    promoted.call("PUBLISH", HELLO_CHANNEL, HOLD)
    promoted.kill()
    promoted.start()
    with pytest.raises(ResponseError, match="waits for Sentinel"):
        promoted.call("SET", "key", 1)


@pytest.mark.parametrize("is_held", [False, True])
@in_virtual_time
def test_primary_that_was_announced_last_outranks_one_that_it_never_followed(
    processes: SimulatedProcesses, is_held: bool
) -> None:
    stale, current = start_pair_with_epoch(processes)
    stale.call("REPLICAOF", current.host, 0)
    for server in (current, stale):
        server.call("REPLICAOF", "NO", "ONE")
    if is_held:
        current.call("PUBLISH", HELLO_CHANNEL, HOLD)
    announce(stale, stale, 6)
    stale.call("SET", "tail", "x" * 100_000)

    def is_ahead_after_hellos() -> bool:
        for server in (stale, current):
            announce(server, current, 7)
        return read_position(current) > read_position(stale)

    wait_until(is_ahead_after_hellos, "the announcement counts")
    assert current.call("INCR", "n") == 1
    assert (read_position(stale)[:2], read_position(current)[:2]) == ((6, 2), (7, 2))
