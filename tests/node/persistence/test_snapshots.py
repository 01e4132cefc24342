"""SAVE, BGSAVE, loading at startup, save points and disk failures."""

import os
import select
import signal
import time
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing
from pyredis_cluster.node.host.system import HOST
from pyredis_cluster.node.persistence.rdb.load import load_entries
from pyredis_cluster.node.persistence.rdb.reader import SnapshotReader
from pyredis_cluster.node.persistence.snapshots import BGSAVE_RETRY_DELAY_MS, ChildActiveError
from pyredis_cluster.node.server.info.info import section_fields
from pyredis_cluster.node.storage.codecs.errors import LoadError, RdbFormatError

CHILD_TIMEOUT_SECONDS = 60
HOUR_MS = 3_600_000


@pytest.fixture(autouse=True)
def directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    return tmp_path


def wait(node: Any) -> None:
    """Wait for the child process to exit."""
    assert node.server.persistence.child is not None
    node.server.persistence.child.wait()


def load(node: Any) -> None:
    """Load the data set, as a node does at startup."""
    node.server.loader.prepare()
    trio.run(node.server.loader.load)


def reloaded(node: Any) -> None:
    """Simulate a restart by emptying all databases and loading the snapshot."""
    for database in node.server.keyspace.databases:
        database.flush()
    load(node)


def fail_writes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make all further writes fail with ENOSPC."""

    def write(fd: int, data: bytes) -> int:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(HOST, "write", write)


def test_save_writes_a_loadable_file(node: Any, directory: Path) -> None:
    node.ask("SET", "a", "1")
    node.ask("PEXPIREAT", "a", node.server.clock.unix_ms + HOUR_MS)
    assert node.ask("SAVE") == b"OK"
    assert sorted(os.listdir(directory)) == ["dump.rdb", "dump.rdb.lock"]
    reloaded(node)
    assert node.ask("GET", "a") == b"1"
    assert node.server.loader.keys_loaded == 1


def test_save_resets_the_change_counter(node: Any) -> None:
    node.ask("SET", "a", "1")
    assert node.server.persistence.changes == 1
    node.advance(5000)
    node.ask("SAVE")
    assert node.server.persistence.changes == 0
    assert node.ask("LASTSAVE") == node.server.clock.unix_ms // 1000


def test_bgsave_writes_a_point_in_time_snapshot(node: Any) -> None:
    node.ask("SET", "a", "1")
    assert node.ask("BGSAVE") == b"Background saving started"
    node.ask("SET", "a", "2")
    wait(node)
    assert node.server.persistence.changes == 1
    assert section_fields(node.server, "persistence")["rdb_last_bgsave_status"] == "ok"
    reloaded(node)
    assert node.ask("GET", "a") == b"1"


def test_only_one_child_runs_at_a_time(node: Any) -> None:
    node.ask("BGSAVE")
    assert node.error("BGSAVE") == "ERR Background save already in progress"
    assert node.error("SAVE") == "ERR Background save already in progress"
    with pytest.raises(ChildActiveError):
        node.server.persistence.bgsave()
    wait(node)
    assert node.ask("BGSAVE", "SCHEDULE") == b"Background saving started"
    wait(node)
    assert node.error("BGSAVE", "NOW") == "ERR syntax error"


def test_bgsave_in_a_transaction_is_scheduled(node: Any) -> None:
    node.ask("MULTI")
    node.ask("BGSAVE")
    assert node.ask("EXEC") == [b"Background saving scheduled"]
    node.server.persistence.cron()
    wait(node)
    assert node.server.persistence.saves == 1


def test_child_can_write_the_snapshot_to_a_pipe(node: Any) -> None:
    node.ask("SET", "a", "1")
    read_fd, write_fd = os.pipe()
    ended: list[bool] = []
    node.server.persistence.fork_to_pipe(write_fd, ended.append)
    os.close(write_fd)
    with open(read_fd, "rb") as pipe:
        stream = pipe.read()
    wait(node)
    assert ended == [True]
    reader = SnapshotReader(node.server.config, 16)
    assert reader.feed(stream) == [(0, b"a", b"1", None)]
    assert reader.finished


def test_cancelled_bgsave_keeps_the_old_file_and_is_not_a_failure(node: Any, directory: Path) -> None:
    node.ask("SET", "a", "1")
    node.ask("SAVE")
    node.ask("CONFIG", "SET", "rdb-key-save-delay", 10_000_000)
    node.ask("SET", "a", "2")
    node.ask("BGSAVE")
    assert section_fields(node.server, "persistence")["rdb_bgsave_in_progress"] == 1
    node.server.persistence.kill_child()
    wait(node)
    assert node.server.persistence.consecutive_failures == 0
    assert sorted(os.listdir(directory)) == ["dump.rdb", "dump.rdb.lock"]
    reloaded(node)
    assert node.ask("GET", "a") == b"1"


def test_unexpected_child_death_is_a_failure(node: Any) -> None:
    node.ask("SET", "a", "1")
    node.server.config.rdb_key_save_delay = 10_000_000
    ended: list[bool] = []
    node.server.persistence.bgsave(ended.append)
    os.kill(node.server.persistence.child.pid, signal.SIGKILL)
    wait(node)
    assert ended == [False]
    assert node.server.persistence.consecutive_failures == 1


def test_parent_detects_child_exit_through_the_pipe(node: Any) -> None:
    node.ask("BGSAVE")
    child = node.server.persistence.child
    for _ in range(100):
        assert select.select([child._fd], [], [], CHILD_TIMEOUT_SECONDS)[0]
        child.on_readable()
        if node.server.persistence.child is None:
            return
    raise AssertionError("the child's pipe never ended")


def test_a_full_disk_fails_the_save_and_keeps_the_old_file(
    node: Any, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    node.ask("SET", "a", "1")
    node.ask("SAVE")
    node.ask("SET", "a", "2")
    with monkeypatch.context() as context:
        fail_writes(context)
        assert node.error("SAVE").startswith("ERR")
    assert sorted(os.listdir(directory)) == ["dump.rdb", "dump.rdb.lock"]
    reloaded(node)
    assert node.ask("GET", "a") == b"1"


def test_writes_are_rejected_after_a_failed_bgsave_until_one_succeeds(
    node: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    node.ask("SET", "a", "1")
    node.server.config.dbfilename = "missing/dump.rdb"
    node.ask("BGSAVE")
    wait(node)
    assert section_fields(node.server, "persistence")["rdb_last_bgsave_status"] == "err"
    assert node.error("SET", "a", "2").startswith("MISCONF Redis is configured to save RDB snapshots")
    assert node.error("PING").startswith("MISCONF")
    assert node.ask("GET", "a") == b"1"
    node.server.config.dbfilename = "dump.rdb"
    node.ask("BGSAVE")
    wait(node)
    assert node.ask("SET", "a", "2") == b"OK"


def test_failed_bgsave_rejects_writes_only_with_save_points_and_stop_writes(node: Any) -> None:
    node.server.config.dbfilename = "missing/dump.rdb"
    node.ask("CONFIG", "SET", "save", "")
    node.ask("BGSAVE")
    wait(node)
    assert node.ask("SET", "a", "1") == b"OK"
    node.ask("CONFIG", "SET", "save", "3600 1")
    assert node.error("SET", "a", "1").startswith("MISCONF")
    node.ask("CONFIG", "SET", "stop-writes-on-bgsave-error", "no")
    assert node.ask("SET", "a", "1") == b"OK"


def test_a_save_point_starts_a_background_save(node: Any) -> None:
    node.ask("SAVE")
    node.ask("CONFIG", "SET", "save", "60 2")
    node.ask("SET", "a", "1")
    node.advance(61_000)
    node.server.persistence.cron()
    assert node.server.persistence.child is None
    node.ask("SET", "b", "1")
    node.server.persistence.cron()
    wait(node)
    assert node.server.persistence.changes == 0
    assert Path("dump.rdb").exists()


def test_save_point_retries_after_a_delay(node: Any) -> None:
    node.ask("SAVE")
    node.ask("CONFIG", "SET", "save", "1 1")
    node.server.config.dbfilename = "missing/dump.rdb"
    node.ask("SET", "a", "1")
    node.advance(2000)
    node.server.persistence.cron()
    wait(node)
    node.server.persistence.cron()
    assert node.server.persistence.child is None
    node.advance(BGSAVE_RETRY_DELAY_MS + 1)
    node.server.persistence.cron()
    wait(node)


def test_missing_file_loads_as_an_empty_data_set(node: Any) -> None:
    load(node)
    assert node.ask("DBSIZE") == 0


@pytest.mark.parametrize("damage", ["cut", "changed", "empty"])
def test_corrupt_file_fails_startup(node: Any, damage: str) -> None:
    node.ask("SET", "a", "some text")
    node.ask("SAVE")
    content = Path("dump.rdb").read_bytes()
    damaged = {"cut": content[:-1], "changed": content.replace(b"some", b"sane"), "empty": b""}[damage]
    Path("dump.rdb").write_bytes(damaged)
    with pytest.raises(LoadError):
        reloaded(node)


def test_loading_skips_and_returns_expired_keys_if_given_a_cutoff(node: Any) -> None:
    node.ask("SET", "a", "1", "PX", 1000)
    node.ask("SET", "b", "1")
    node.ask("SAVE")
    for database in node.server.keyspace.databases:
        database.flush()
    database = node.server.keyspace.databases[0]
    entries = SnapshotReader(node.server.config, 16).feed(Path("dump.rdb").read_bytes())
    later_ms = node.server.clock.unix_ms + 1001
    assert load_entries(node.server.keyspace, entries, expired_before_ms=later_ms) == [(0, b"a")]
    assert [*database.keys()] == [b"b"]
    database.flush()
    assert load_entries(node.server.keyspace, entries) == []
    assert sorted(database.keys()) == [b"a", b"b"]


def test_duplicate_key_is_rejected_unless_replacing_is_allowed(node: Any) -> None:
    entries = [(0, b"a", b"1", 9_000_000_000_000), (0, b"a", b"2", None)]
    with pytest.raises(RdbFormatError, match="duplicated"):
        load_entries(node.server.keyspace, entries)
    load_entries(node.server.keyspace, entries, may_replace=True)
    assert node.ask("GET", "a") == b"2"
    assert node.ask("TTL", "a") == -1


def test_reload_saves_flushes_and_loads(node: Any) -> None:
    node.ask("RPUSH", "list", "a", "b")
    assert node.server.loader.reload()
    assert node.server.persistence.changes == 0
    assert node.ask("LRANGE", "list", 0, -1) == [b"a", b"b"]
    node.ask("SET", "later", "1")
    assert node.server.loader.reload(save=False)
    assert node.ask("EXISTS", "later") == 0
    node.ask("SET", "later", "1")
    assert node.server.loader.reload(save=False, flush=False, merge=True)
    assert node.ask("DBSIZE") == 2


def test_flushall_is_saved_although_its_transaction_removes_the_save_points(node: Any) -> None:
    for line in ("SET a 1", "SAVE", "MULTI", "FLUSHALL", "CONFIG SET save ", "EXEC", "PING"):
        node.ask(*line.split(" "))
    reloaded(node)
    assert node.ask("DBSIZE") == 0


def test_flushall_kills_the_child_and_empties_the_file(node: Any) -> None:
    node.ask("SET", "a", "1")
    node.ask("SAVE")
    node.server.config.rdb_key_save_delay = 10_000_000
    node.ask("BGSAVE")
    node.ask("FLUSHALL")
    assert node.ask("DBSIZE") == 0
    wait(node)
    assert node.server.persistence.consecutive_failures == 0
    reloaded(node)
    assert node.ask("DBSIZE") == 0


@pytest.mark.parametrize(("save", "written"), [(None, True), (True, True), (False, False)])
def test_shutdown_saves_unless_nosave_is_given(node: Any, save: bool | None, written: bool) -> None:
    node.ask("SET", "a", "1")
    node.server.config.rdb_key_save_delay = 10_000_000
    node.ask("BGSAVE")
    node.server.config.rdb_key_save_delay = 0
    assert node.server.persistence.prepare_shutdown(save)
    assert node.server.persistence.child is None
    assert Path("dump.rdb").exists() == written


def test_key_save_delay_applies_to_a_foreground_save(node: Any) -> None:
    node.ask("SET", "a", "1")
    node.server.config.rdb_key_save_delay = 50_000
    started_s = time.monotonic()
    node.ask("SAVE")
    assert time.monotonic() - started_s >= 0.05


def test_shutdown_is_rejected_if_the_save_fails(node: Any) -> None:
    node.server.config.dbfilename = "missing/dump.rdb"
    assert not node.server.persistence.prepare_shutdown()


def test_snapshot_restores_the_replication_id_and_offset(node: Any) -> None:
    replication = node.server.replication
    replication.primary.open_backlog()
    node.server.journal.offset = 1234
    replid = replication.identity.replid
    node.ask("SAVE")
    node.server.journal.offset = 0
    reloaded(node)
    assert replication.identity.replid2 == replid
    assert node.server.journal.offset == 1234


def test_data_commands_are_rejected_while_loading(node: Any) -> None:
    node.ask("SET", "a", "1")
    node.ask("SAVE")
    node.ask("CONFIG", "SET", "save", "")
    node.ask("FLUSHALL")
    node.ask("CONFIG", "SET", "key-load-delay", 1_000_000)

    async def load_and_ask() -> None:
        async with trio.open_nursery() as nursery:
            node.server.loader.prepare()
            nursery.start_soon(node.server.loader.load)
            await trio.testing.wait_all_tasks_blocked()
            assert node.server.state.is_loading
            assert node.error("GET", "a") == "LOADING Redis is loading the dataset in memory"
            assert node.error("SAVE").startswith("LOADING")
            info = section_fields(node.server, "persistence")
            assert info["loading"] == 1
            assert info["loading_loaded_bytes"] == info["loading_total_bytes"] > 0
            assert node.server.persistence.prepare_shutdown(True)

    trio.run(load_and_ask, clock=trio.testing.MockClock(autojump_threshold=0.01))
    assert not node.server.state.is_loading
    assert node.ask("GET", "a") == b"1"


def test_replica_snapshot_records_the_selected_database_of_the_stream(node: Any) -> None:
    replication = node.server.replication
    replication.follow("127.0.0.1", 1, connect=False)
    replication.link.client.select(3)
    assert node.server.persistence.save()
    reader = SnapshotReader(node.server.config, 16)
    reader.feed(Path("dump.rdb").read_bytes())
    assert reader.aux[b"repl-stream-db"] == b"3"
    replication.promote()


def test_debug_reload_propagates_the_deletion_of_expired_keys(node: Any) -> None:
    node.server.replication.primary.open_backlog()
    node.ask("SET", "a", "1", "PX", 1000)
    node.ask("SET", "b", "1")
    node.propagated()
    node.advance(1001)
    assert node.server.loader.reload()
    assert node.propagated() == [[b"DEL", b"a"]]


def test_keys_that_expired_before_a_restart_propagate_del(node: Any) -> None:
    node.server.replication.primary.open_backlog()
    node.ask("SET", "a", "1", "PX", 1000)
    node.ask("SAVE")
    offset = node.server.journal.offset
    node.server.keyspace.flush()
    node.propagated()
    node.advance(1001)
    load(node)
    assert node.server.loader.keys_expired == 1
    assert node.propagated() == [[b"DEL", b"a"]]
    assert node.server.journal.offset > offset
