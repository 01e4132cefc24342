"""The append-only file: recovery after crashes and rewrites, and client behaviour during disk failures."""

import errno
import os
import signal
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random
from threading import Event
from typing import Any
from unittest.mock import Mock

import pytest
import trio
from pyredis_cluster.client.protocol.resp import encode_command
from pyredis_cluster.node.host.system import HOST
from pyredis_cluster.node.persistence.aof import load as aof_load
from pyredis_cluster.node.persistence.aof import writer as aof_writer
from pyredis_cluster.node.persistence.aof.blocks import encode_header
from pyredis_cluster.node.persistence.aof.directory import TRIMMED_FILES_MAX
from pyredis_cluster.node.persistence.aof.manager import POSTPONED_MAX_MS
from pyredis_cluster.node.server.info.info import section_fields
from pyredis_cluster.node.storage.codecs.errors import LoadError

DIRECTORY = Path("appendonlydir")
INCREMENT = DIRECTORY / "appendonly.aof.1.incr.aof"
MANIFEST = DIRECTORY / "appendonly.aof.manifest"

Start = Callable[..., Any]


@pytest.fixture
def start(make_node: Any) -> Iterator[Start]:
    """Return a function that starts a node. Each node loads the files that the previous one left."""
    nodes = []

    def make(before_loading: Callable[[Any], None] = lambda node: None, **directives: str) -> Any:
        node = make_node(**{"appendonly": "yes", "appendfsync": "no"} | directives)
        nodes.append(node)
        before_loading(node)
        node.server.loader.prepare()
        trio.run(node.server.loader.load)
        node.server.append_only.open()
        return node

    yield make
    for node in nodes:
        node.server.append_only.close()


def flush(node: Any) -> None:
    """Flush the AOF as the reactor does, until replies could be sent."""
    file = node.server.append_only
    file.flush()
    while file.durable_offset() != node.server.journal.offset:
        file._writer.wait()
        file.flush()


def write(node: Any, *args: object) -> Any:
    """Run a command in one event-loop iteration, flush the AOF and return the reply."""
    reply = node.server.reactor.batch(lambda: node.ask(*args))
    flush(node)
    return reply


def rewrite(node: Any) -> None:
    assert node.ask("BGREWRITEAOF") == b"Background append only file rewriting started"
    node.server.persistence.child.wait()


def failing(monkeypatch: pytest.MonkeyPatch, function: str, code: int) -> None:
    def fail(*args: object) -> int:
        raise OSError(code, os.strerror(code))

    monkeypatch.setattr(HOST, function, fail)


@pytest.mark.parametrize("preamble", [None, "yes", "no"], ids=["journal", "rdb base", "command base"])
@pytest.mark.parametrize("is_default_user_off", [False, True])
def test_loading_does_not_depend_on_renamed_commands_users_or_defaults(
    start: Start, preamble: str | None, is_default_user_off: bool
) -> None:
    node = start(aof_use_rdb_preamble=preamble or "yes")
    node.server.clock.update()
    node.server.table.rename(b"INCR", b"SECRET")
    write(node, "SECRET", "n")
    entry_id = write(node, "XADD", "t", "IDMP", "p", "i", "*", "a", "b")
    write(node, "XADD", "limited", "*", "a", "b")
    write(node, "XCFGSET", "limited", "IDMP-MAXSIZE", 7)
    if preamble is not None:
        rewrite(node)

    def reconfigure(again: Any) -> None:
        again.server.clock.update()
        again.ask("CONFIG", "SET", "stream-idmp-duration", 5)
        if is_default_user_off:
            again.ask("ACL", "SETUSER", "default", "off", "-@all")
        else:
            for name in (b"EVAL", b"SET", b"RESTORE", b"XIDMPRECORD"):
                again.server.table.rename(name, b"")
        again.client.user = again.server.users.superuser

    again = start(reconfigure)
    assert again.ask("GET", "n") == b"1"
    assert again.ask("XINFO", "STREAM", "limited") == node.ask("XINFO", "STREAM", "limited")
    assert again.ask("XINFO", "STREAM", "t") == node.ask("XINFO", "STREAM", "t")
    assert again.ask("XADD", "t", "IDMP", "p", "i", "*", "a", "b") == entry_id


def test_writes_survive_a_crash(start: Start) -> None:
    node = start()
    write(node, "SET", "a", "1")
    write(node, "SELECT", 3)
    write(node, "RPUSH", "l", "1", "2")
    again = start()
    assert again.ask("GET", "a") == b"1"
    again.ask("SELECT", 3)
    assert again.ask("LRANGE", "l", 0, -1) == [b"1", b"2"]
    write(again, "RPUSH", "l", "3")
    assert start().ask("DBSIZE") == 1


def with_replica(node: Any) -> Any:
    """Attach a replica, so that the AOF records the replication history."""
    primary = node.server.replication.primary
    primary.psync(node.connect(), node.server.replication.identity.replid, 1)
    assert len(primary.links) == 1
    return node


def test_replicas_can_resume_from_their_offset_after_a_crash(start: Start) -> None:
    node = with_replica(start())
    for number in range(9):
        write(node, "SET", f"k{number}", "v")
    replid, end = node.server.replication.identity.replid, node.server.journal.offset
    again = start().server
    assert again.journal.offset == end
    assert again.replication.identity.shares_history(replid, end + 1)
    assert again.replication.primary.backlog.holds(end + 1)


@pytest.mark.parametrize("read_bytes", [7, 1 << 18])
def test_offset_matches_the_data_wherever_the_file_ends(
    start: Start, monkeypatch: pytest.MonkeyPatch, read_bytes: int
) -> None:
    node = with_replica(start(aof_timestamp_enabled="yes"))
    offsets = {}
    for commands in (["INCR n"], ["MULTI", "INCR n", "SELECT 1", "INCR n", "SELECT 0", "EXEC"]) * 2:
        node.advance(1000)
        for command in commands:
            write(node, *command.split())
        offsets[node.ask("GET", "n")] = node.server.journal.offset
    whole = INCREMENT.read_bytes()
    monkeypatch.setattr(aof_load, "READ_BYTES", read_bytes)
    for size in range(whole.index(b"MULTI") - 8, len(whole), 13):
        INCREMENT.write_bytes(whole[:size])
        for _ in range(2):
            again = start()
            # A SELECT without its command may have been kept.
            extra_bytes = again.server.journal.offset - offsets[again.ask("GET", "n")]
            assert extra_bytes in (0, len(encode_command([b"SELECT", b"0"]))), size


def test_write_that_fails_halfway_is_retried_with_its_annotations(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    node, real_write = with_replica(start(aof_timestamp_enabled="yes")), os.pwrite
    monkeypatch.setattr(aof_writer, "WRITE_MAX_BYTES", 10)
    for successes in (0, 1):
        allowed = iter(range(successes))

        def write_some(fd: int, data: bytes, position: int, allowed: Iterator[int] = allowed) -> int:
            if next(allowed, None) is None:
                raise OSError(errno.ENOSPC, "No space left on device")
            return real_write(fd, data, position)

        with monkeypatch.context() as patch:
            patch.setattr(HOST, "pwrite", write_some)
            write(node, "INCR", "n")
        node.advance(1000)
        node.server.append_only.cron()
    again = start()
    assert (again.ask("GET", "n"), again.server.journal.offset) == (b"2", node.server.journal.offset)


def test_primary_does_not_shut_down_with_unwritten_data(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    node = start()
    failing(monkeypatch, "pwrite", errno.ENOSPC)
    write(node, "SET", "a", "1")
    assert node.error("SHUTDOWN", "NOSAVE").startswith("ERR Errors trying to SHUTDOWN")
    assert not node.server.state.is_stopping


def test_sync_mode_hides_a_write_that_is_not_on_disk(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    node = start(appendfsync="always")
    with monkeypatch.context() as patch:
        failing(patch, "pwrite", errno.ENOSPC)
        write(node, "SET", "a", "1")
    node.server.state.is_synchronous = True
    assert node.error("GET", "a").startswith("MISCONF")
    assert b"aof_last_write_status:err" in node.ask("INFO", "persistence")


def test_rdb_file_is_loaded_if_there_is_no_aof(start: Start, make_node: Any) -> None:
    before = make_node()
    before.ask("SET", "a", "1")
    assert before.ask("SAVE") == b"OK"
    assert start().ask("GET", "a") == b"1"
    Path("dump.rdb").unlink()
    assert start().ask("GET", "a") == b"1"


@pytest.mark.parametrize("header", [b"REDIS0011", b"VALKEY080"])
def test_base_file_of_another_server_is_loaded(start: Start, header: bytes) -> None:
    string_entry, end_without_checksum = b"\0\x01k\x01v", b"\xff" + bytes(8)
    DIRECTORY.mkdir()
    (DIRECTORY / "appendonly.aof.1.base.rdb").write_bytes(header + string_entry + end_without_checksum)
    MANIFEST.write_text("file appendonly.aof.1.base.rdb seq 1 type b\n")
    assert start().ask("GET", "k") == b"v"


def test_incomplete_last_command_is_truncated(start: Start) -> None:
    write(start(), "SET", "a", "1")
    whole = INCREMENT.read_bytes()
    INCREMENT.write_bytes(whole + encode_command([b"SET", b"a", b"2"])[:-1])
    with pytest.raises(LoadError, match="Unexpected end of file"):
        start(aof_load_truncated="no")
    assert start().ask("GET", "a") == b"1"
    assert INCREMENT.read_bytes() == whole


def test_trimmed_bytes_are_kept_in_a_bounded_number_of_files(start: Start) -> None:
    start()
    tails = [b"*3\r\n$3\r\nSET\r\n$999\r\n%d\r\n*1\r\n$4\r\nPING\r\n" % n for n in range(TRIMMED_FILES_MAX + 2)]
    for tail in tails:
        INCREMENT.write_bytes(tail)
        start()
    assert [path.read_bytes() for path in sorted(DIRECTORY.glob("trimmed-*"))] == tails[2:]


def test_tail_stays_if_it_cannot_be_kept(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    start()
    INCREMENT.write_bytes(b"*3\r\n")
    failing(monkeypatch, "write", errno.ENOSPC)
    with pytest.raises(LoadError, match="No space left"):
        start()
    assert INCREMENT.read_bytes() == b"*3\r\n"


@pytest.mark.parametrize("checksum", ["yes", "no"])
@pytest.mark.parametrize("line_end", [b"\n", b"\r", b"\r\r\n"])
def test_file_with_converted_line_ends_is_refused_and_left_alone(start: Start, checksum: str, line_end: bytes) -> None:
    write(start(aof_checksum=checksum), "SET", "a", "1")
    INCREMENT.write_bytes(converted := INCREMENT.read_bytes().replace(b"\r\n", line_end))
    with pytest.raises(LoadError, match="LF instead of CRLF" if line_end == b"\n" else "damaged"):
        start(aof_checksum=checksum)
    assert INCREMENT.read_bytes() == converted


@pytest.mark.parametrize(
    "tail",
    [b"*3\n$3\nSET\n$1\na\n$1\n2\n", b"*x", b"*1\r\nx", b"*1\r\n$x", b"*1\r\n$1\r\nab", b"#\xff", b"*1\r\n$1\r\nabc"],
)
def test_tail_that_cannot_start_a_write_is_not_trimmed(start: Start, tail: bytes) -> None:
    start()
    INCREMENT.write_bytes(data := encode_command([b"SET", b"a", b"1"]) + tail)
    with pytest.raises(LoadError, match="damaged at offset 27"):
        start()
    assert INCREMENT.read_bytes() == data


@pytest.mark.parametrize("command", [b"SET a 1 LATER-OPTION", b"HSET a", b"XGROUP LATER a", b"LSET missing 0 a"])
def test_write_of_another_server_that_fails_here_is_dropped_only_on_request(start: Start, command: bytes) -> None:
    start()
    INCREMENT.write_bytes(encode_command(command.split()) + encode_command([b"SET", b"b", b"1"]))
    with pytest.raises(LoadError, match="aof-skip-failed-commands"):
        start()
    assert start(aof_skip_failed_commands="yes").ask("KEYS", "*") == [b"b"]


def test_file_system_that_cannot_sync_directories_works(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    def sync_only_files(fd: int) -> None:
        if os.path.isdir(fd):
            raise OSError(errno.EINVAL, "Invalid argument")

    monkeypatch.setattr(HOST, "sync_file", sync_only_files)
    write(node := start(), "SET", "a", "1")
    rewrite(node)
    assert b"aof_last_bgrewrite_status:ok" in node.ask("INFO", "persistence")
    assert node.ask("SAVE") == b"OK"
    assert start().ask("GET", "a") == b"1"
    failing(monkeypatch, "sync_file", errno.EINVAL)
    with pytest.raises(LoadError, match="Invalid argument"):
        start()


def test_files_from_redis_become_private(start: Start) -> None:
    start()
    INCREMENT.chmod(0o644)
    start()
    assert INCREMENT.stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize("is_child_killed", [False, True])
def test_replica_completes_its_aof_before_it_stops(start: Start, is_child_killed: bool) -> None:
    write(node := start(rdb_key_save_delay="20000"), "SET", "old", "1")
    node.server.replication.follow("127.0.0.1", 1, connect=False)
    node.server.keyspace.databases[0].put(b"synced", b"1")
    node.server.append_only.data_replaced()
    if is_child_killed:
        os.kill(node.server.persistence.child.pid, signal.SIGKILL)
    assert node.run(b"SHUTDOWN") == b""
    assert node.server.shutdown.is_clean
    assert start().ask("GET", "synced") == b"1"


def test_replica_that_cannot_write_its_aof_reports_no_clean_stop(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    node = start()
    node.server.replication.follow("127.0.0.1", 1, connect=False)
    failing(monkeypatch, "rename", errno.ENOSPC)
    node.server.append_only.data_replaced()
    assert node.error("SHUTDOWN").startswith("ERR Errors trying to SHUTDOWN")
    node.server.shutdown.stop = stop = Mock()
    node.run(b"SHUTDOWN", b"FORCE")
    stop.assert_called_once_with(1)


def test_reload_is_rejected_after_a_write_in_the_same_transaction(start: Start) -> None:
    node = start(enable_debug_command="yes")
    for command in ("MULTI", "SET a 1", "DEBUG LOADAOF"):
        node.ask(*command.split())
    assert "would lose" in str(node.ask("EXEC")[1])
    assert node.ask("DEBUG", "LOADAOF") == b"OK"
    assert node.ask("GET", "a") == b"1"


def test_unterminated_transaction_is_discarded(start: Start) -> None:
    write(start(), "SET", "a", "1")
    whole = INCREMENT.read_bytes()
    commands = ([b"multi"], [b"SET", b"a", b"2"], [b"SET", b"b", b"*1\r\n$5\r\nMULTI"])
    INCREMENT.write_bytes(whole + b"#TS:1700000000\r\n" + b"".join(map(encode_command, commands)))
    again = start()
    assert (again.ask("GET", "a"), again.ask("GET", "b")) == (b"1", None)
    assert INCREMENT.read_bytes() == whole + b"#TS:1700000000\r\n"


@pytest.mark.parametrize("damage", [b"!!!", b"PING\r\n", b"*1\r\n:1\r\n"])
def test_corruption_in_the_middle_fails_startup_and_reports_the_offset(start: Start, damage: bytes) -> None:
    write(start(), "SET", "a", "1")
    whole = INCREMENT.read_bytes()
    INCREMENT.write_bytes(whole + damage + whole)
    with pytest.raises(LoadError, match=f"damaged at offset {len(whole)}: Bad file format"):
        start()
    assert INCREMENT.read_bytes() == whole + damage + whole


def test_unknown_command_fails_startup(start: Start) -> None:
    start()
    INCREMENT.write_bytes(encode_command([b"bla", b"1"]))
    with pytest.raises(LoadError, match="Unknown command 'bla' reading the append only file"):
        start()


LARGE_LIBRARY = "#!lua name=f\nlocal t = {} for i = 1, 4e5 do t[i] = i end redis.register_function('f', function() end)"


@pytest.mark.parametrize(
    ("args", "limit", "reason"),
    [
        (["MOVE", "a", 9], {"databases": "2"}, "configure more databases"),
        (["COPY", "a", "b", "DB", 9], {"databases": "2"}, "configure more databases"),
        (["SWAPDB", 0, 9], {"databases": "2"}, "configure more databases"),
    ],
)
def test_write_that_exceeds_a_lowered_limit_fails_startup(
    start: Start, args: list[object], limit: dict[str, str], reason: str
) -> None:
    node = start()
    write(node, "SET", "a", 1)
    write(node, *args)
    with pytest.raises(LoadError, match=reason):
        start(**limit)


@pytest.mark.parametrize("file", ["rdb", "aof"])
def test_node_serves_nothing_after_a_failed_load(start: Start, file: str, monkeypatch: pytest.MonkeyPatch) -> None:
    appendonly = "yes" if file == "aof" else "no"
    node, restarted = start(appendonly=appendonly), []
    write(node, "FUNCTION", "LOAD", LARGE_LIBRARY)
    node.ask("SAVE")
    monkeypatch.setattr("pyredis_cluster.node.scripting.functions.ENGINE", b"OTHER")
    with pytest.raises(LoadError, match="Engine 'lua' not found"):
        start(restarted.append, appendonly=appendonly)
    assert restarted[0].error("SET", "a", 1).startswith("LOADING")
    assert restarted[0].server.state.is_loading


@pytest.mark.parametrize("appendonly", ["yes", "no"])
def test_saved_library_is_disabled_only_while_the_lua_memory_limit_is_too_low(start: Start, appendonly: str) -> None:
    node = start(appendonly=appendonly)
    write(node, "FUNCTION", "LOAD", LARGE_LIBRARY)
    write(node, "FUNCTION", "RESTORE", node.ask("FUNCTION", "DUMP"), "FLUSH")
    node.ask("SAVE")
    node = start(appendonly=appendonly, lua_memory_max="4mb")
    assert "is disabled here" in node.error("FCALL", "f", 0)
    assert "not enough memory" in node.error("FUNCTION", "LOAD", "REPLACE", LARGE_LIBRARY)
    node.ask("SAVE")
    assert start(appendonly=appendonly).ask("FCALL", "f", 0) is None


@pytest.mark.parametrize("is_skipped", [False, True])
def test_skipped_command_rules_out_a_partial_sync(start: Start, is_skipped: bool) -> None:
    node = start()
    node.server.replication.primary.psync(node.connect(), node.server.replication.identity.replid, 1)
    write(node, "SET", "a", "text")
    with INCREMENT.open("ab") as file:
        command = encode_command([b"INCR", b"a" if is_skipped else b"b"])
        file.write(encode_header([command], file.tell(), 0) + command)
    replid = node.server.replication.identity.replid
    assert start().server.replication.identity.shares_history(replid, 0) != is_skipped


@pytest.mark.parametrize("preamble", ["yes", "no"])
def test_rewrite_replaces_the_earlier_files(start: Start, preamble: str) -> None:
    node = start(aof_use_rdb_preamble=preamble)
    for _ in range(100):
        write(node, "INCR", "n")
    node.ask("FUNCTION", "LOAD", "#!lua name=f\nredis.register_function('f', function() return 7 end)")
    rewrite(node)
    write(node, "INCR", "n")
    suffix = "rdb" if preamble == "yes" else "aof"
    assert sorted(path.name for path in DIRECTORY.iterdir()) == [
        f"appendonly.aof.2.base.{suffix}",
        "appendonly.aof.2.incr.aof",
        "appendonly.aof.inventory",
        "appendonly.aof.manifest",
        "appendonly.aof.manifest.lock",
        "appendonly.aof.synced",
    ]
    again = start()
    assert (again.ask("GET", "n"), again.ask("FCALL", "f", 0)) == (b"101", 7)


def test_rewrite_does_not_count_as_a_snapshot(start: Start) -> None:
    node = start()
    rewrite(node)
    fields = section_fields(node.server, "persistence")
    assert (fields["rdb_saves"], fields["rdb_last_bgsave_time_sec"]) == (0, -1)


def test_failed_rewrite_keeps_all_files_in_the_manifest(start: Start) -> None:
    node = start()
    write(node, "INCR", "n")
    assert node.ask("BGREWRITEAOF")
    write(node, "INCR", "n")
    os.kill(node.server.persistence.child.pid, 9)
    node.server.persistence.child.wait()
    write(node, "INCR", "n")
    assert MANIFEST.read_bytes().count(b"type i") == 2
    assert start().ask("GET", "n") == b"3"


def test_appendonly_can_be_toggled_at_runtime(make_node: Any, start: Start) -> None:
    node = make_node()
    node.ask("SET", "a", "1")
    assert node.ask("CONFIG", "SET", "appendonly", "yes") == b"OK"
    write(node, "SET", "b", "2")
    assert not MANIFEST.exists(), "until there is a base, the files are no data set"
    node.server.persistence.child.wait()
    write(node, "SET", "c", "3")
    assert start().ask("MGET", "a", "b", "c") == [b"1", b"2", b"3"]
    assert node.ask("CONFIG", "SET", "appendonly", "no") == b"OK"
    write(node, "SET", "d", "4")
    assert start().ask("GET", "d") is None
    node.server.append_only.close()


def test_enabling_appendonly_fails_if_the_directory_cannot_be_created(node: Any) -> None:
    DIRECTORY.write_bytes(b"no directory")
    assert "Unable to turn on AOF" in node.error("CONFIG", "SET", "appendonly", "yes")
    assert node.ask("INFO", "persistence").count(b"aof_enabled:0")


def test_full_disk_rejects_writes_and_loses_nothing(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    node = start()
    with monkeypatch.context() as patch:
        failing(patch, "pwrite", errno.ENOSPC)
        assert write(node, "SET", "a", "1") == b"OK"
        assert node.error("SET", "b", "2") == "MISCONF Errors writing to the AOF file: No space left on device"
        assert node.ask("GET", "a") == b"1"
        node.server.append_only.cron()
        assert node.error("SET", "b", "2").startswith("MISCONF")
    node.server.append_only.cron()
    assert write(node, "SET", "b", "2") == b"OK"
    assert start().ask("MGET", "a", "b") == [b"1", b"2"]


@pytest.mark.parametrize("function", ["pwrite", "sync_data"])
def test_rewrite_does_not_start_while_data_is_unwritten(
    start: Start, monkeypatch: pytest.MonkeyPatch, function: str
) -> None:
    """Only the last file may be truncated, and a new manifest may fit on a disk where a large write does not."""
    node = start()
    works = os.pwrite

    def fail(fd: int, data: bytes = bytes(4096), position: int = 0) -> int:
        if len(data) >= 4096:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return works(fd, data, position)

    with monkeypatch.context() as patch:
        patch.setattr(HOST, function, fail)
        assert write(node, "SET", "a", "1" * 4096) == b"OK"
        assert node.error("BGREWRITEAOF").startswith("ERR Can't execute an AOF background rewriting")
    assert MANIFEST.read_bytes().count(b"type i") == 1
    rewrite(node)
    assert write(node, "INCR", "b") == 1
    assert start().ask("MGET", "a", "b") == [b"1" * 4096, b"1"]


def test_failed_first_rewrite_clears_the_write_error(make_node: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    node = make_node()
    assert node.ask("CONFIG", "SET", "appendonly", "yes") == b"OK"
    with monkeypatch.context() as patch:
        failing(patch, "pwrite", errno.ENOSPC)
        assert write(node, "SET", "a", "1") == b"OK"
        assert node.error("SET", "a", "2").startswith("MISCONF")
    os.kill(node.server.persistence.child.pid, 9)
    node.server.persistence.child.wait()
    assert write(node, "SET", "a", "2") == b"OK"
    node.server.append_only.close()


def test_failed_fsync_rejects_writes_and_repeats_none(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    node = start(appendfsync="always")
    write(node, "SET", "a", "1")
    before = INCREMENT.read_bytes()
    with monkeypatch.context() as patch:
        failing(patch, "sync_data", errno.EIO)
        write(node, "SET", "b", "2")
        assert node.error("SET", "c", "3").startswith("MISCONF")
    node.server.append_only.cron()
    assert INCREMENT.read_bytes().removeprefix(before).split(b"\n", 1)[1] == encode_command([b"SET", b"b", b"2"])


class Peer:
    """A fake client connection that records why it was closed."""

    closed = ""

    def __init__(self, client: Any) -> None:
        self._client = client

    @property
    def has_pending_replies(self) -> bool:
        return bool(self._client.out)

    def close(self, reason: str) -> None:
        self.closed = reason


def test_appendfsync_always_disconnects_the_writer_if_the_write_fails(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = start(appendfsync="always")
    writer, reader = node.connect(), node.connect()
    for client in (writer, reader):
        client.connection = Peer(client)
        node.server.clients[client.id] = client
    with monkeypatch.context() as patch:
        failing(patch, "pwrite", errno.EIO)
        node.server.reactor.batch(lambda: node.server.dispatcher.run(writer, [[b"SET", b"a", b"1"]]))
    assert (bool(writer.connection.closed), bool(reader.connection.closed)) == (True, False)
    node.server.append_only.cron()
    assert start().ask("GET", "a") == b"1"


@pytest.mark.allow_internal_errors("ZeroDivisionError")
@pytest.mark.parametrize("is_in_aof", [False, True])
def test_bug_in_the_commit_barrier_stops_the_node(
    start: Start, monkeypatch: pytest.MonkeyPatch, is_in_aof: bool
) -> None:
    node = start(appendfsync="always")
    writer = node.connect()
    writer.connection = Peer(writer)
    with monkeypatch.context() as patch, pytest.raises(SystemExit):
        patch.setattr(HOST, "exit", sys.exit)
        if is_in_aof:
            patch.setattr(aof_writer.AofWriter, "write", lambda self: 1 / 0)
        else:
            patch.setattr(node.server.reactor, "before_commit", [lambda: 1 / 0])
        node.server.reactor.batch(lambda: node.server.dispatcher.run(writer, [[b"SET", b"a", b"1"]]))


def test_slow_fsync_postpones_writes_for_at_most_two_seconds(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    slow = Event()
    real = os.fdatasync
    monkeypatch.setattr(HOST, "sync_data", lambda fd: (slow.wait(10), real(fd)))
    node = start(appendfsync="everysec")
    write(node, "SET", "a", "1")
    size = INCREMENT.stat().st_size
    write(node, "SET", "b", "2")
    assert INCREMENT.stat().st_size == size, "the write would wait for the fsync"
    node.advance(POSTPONED_MAX_MS)
    write(node, "SET", "c", "3")
    assert INCREMENT.stat().st_size > size
    assert b"aof_delayed_fsync:1" in node.ask("INFO", "persistence")
    slow.set()


def test_slow_fsync_that_fails_during_a_write_is_reported(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    node, is_writing, real_write = start(appendfsync="everysec"), Event(), os.pwrite
    file, errors = node.server.append_only, [OSError(errno.EIO, "failed")]

    def fail_once(fd: int) -> None:
        if errors and is_writing.wait(10):
            raise errors.pop()

    def write_after_fsync(fd: int, data: bytes, position: int) -> int:
        is_writing.set()
        file._writer.wait()
        return real_write(fd, data, position)

    monkeypatch.setattr(HOST, "sync_data", fail_once)
    write(node, "SET", "a", "1")
    write(node, "SET", "b", "2")
    node.advance(POSTPONED_MAX_MS)
    monkeypatch.setattr(HOST, "pwrite", write_after_fsync)
    file.flush()
    file.flush()
    assert node.error("SET", "c", "3").startswith("MISCONF")


@pytest.mark.parametrize("seed", range(5))
def test_pages_that_a_failed_fsync_has_dropped_are_written_again(
    start: Start, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    node, rng = start(appendfsync="no", aof_timestamp_enabled="yes"), Random(seed)
    monkeypatch.setattr(aof_writer, "WRITE_MAX_BYTES", 100)
    for _ in range(4):
        synced_size = INCREMENT.stat().st_size
        for _ in range(rng.randint(1, 5)):
            write(node, "APPEND", "k", rng.randbytes(rng.choice([1, 200, 50_000])).hex())
            node.advance(rng.choice([0, 1000]))
        expected = INCREMENT.read_bytes()

        def drop_pages(fd: int, size: int = synced_size) -> None:
            os.ftruncate(fd, size)
            raise OSError(errno.EIO, "failed")

        with monkeypatch.context() as patch:
            patch.setattr(HOST, "sync_data", drop_pages)
            for _ in range(rng.randrange(3)):
                assert not node.server.append_only.sync()
        assert node.server.append_only.sync()
        assert INCREMENT.read_bytes() == expected
    assert start().ask("GET", "k") == node.ask("GET", "k")


def test_timestamp_precedes_the_first_command_of_each_second(start: Start) -> None:
    node = start(aof_timestamp_enabled="yes", aof_checksum="no")
    write(node, "SET", "a", "1")
    write(node, "SET", "a", "2")
    node.advance(1000)
    write(node, "SET", "a", "3")
    seconds = node.server.clock.unix_ms // 1000
    data = INCREMENT.read_bytes()
    assert data.count(b"#TS:") == 2
    assert data.endswith(b"#TS:%d\r\n" % seconds + encode_command([b"SET", b"a", b"3"]))
    assert start().ask("GET", "a") == b"3"


@pytest.mark.parametrize(("has_restarted", "expected"), [(False, 0), (True, 1)])
def test_rewrite_syncs_the_last_file_unless_this_process_has(
    start: Start, monkeypatch: pytest.MonkeyPatch, has_restarted: bool, expected: int
) -> None:
    node = start(appendfsync="always")
    write(node, "SET", "a", "1")
    if has_restarted:
        node = start(appendfsync="always")
    syncs: list[object] = []
    monkeypatch.setattr(aof_writer.AofWriter, "sync", lambda writer: syncs.append(writer))
    node.server.append_only.next_file()
    assert len(syncs) == expected


def test_file_whose_first_block_was_torn_off_still_gets_its_id(start: Start) -> None:
    start()
    INCREMENT.write_bytes(b"#TS:1\r\n")
    write(start(), "SET", "a", "1")
    write(start(), "SET", "a", "2")
    assert INCREMENT.read_bytes().count(b"#AOF-ID:") == 1


def test_waitaof_waits_for_the_fsync(start: Start) -> None:
    node = start(appendfsync="everysec")
    assert write(node, "SET", "a", "1") == b"OK"
    assert node.run(b"WAITAOF", b"1", b"0", b"0") == b""
    flush(node)
    node.server.append_only._writer.wait()
    flush(node)
    assert bytes(node.client.out) == b"*2\r\n:1\r\n:0\r\n"


@pytest.mark.parametrize(("policy", "sync"), [("always", flush), ("everysec", rewrite)])
def test_waitaof_is_unblocked_by_any_fsync(start: Start, policy: str, sync: Callable[[Any], None]) -> None:
    node = start(appendfsync=policy)
    waiting = node.connect()
    commands = [[b"SET", b"a", b"1"], [b"WAITAOF", b"1", b"0", b"0"]]
    node.server.reactor.batch(lambda: node.server.dispatcher.run(waiting, commands))
    sync(node)
    assert bytes(waiting.out) == b"+OK\r\n*2\r\n:1\r\n:0\r\n"


@pytest.mark.parametrize("policy", ["always", "everysec"])
def test_always_serves_no_data_until_the_file_is_rebuilt_after_a_full_sync(start: Start, policy: str) -> None:
    node = start(appendfsync=policy)
    node.server.append_only.data_replaced()
    for command, reply in (b"SET a 1", b"+OK"), (b"GET b", b"$-1"), (b"DBSIZE", b":1"):
        assert node.run(*command.split()).startswith(b"-TRYAGAIN" if policy == "always" else reply)
    assert node.run(b"PUBLISH", b"news", b"1") == b":0\r\n"
    node.server.persistence.child.wait()
    assert write(node, "SET", "a", "2") == b"OK"
    assert start().ask("GET", "a") == b"2"


@pytest.mark.parametrize("other", ["b-{}", "1-{}", "{}.b", "{}.1"])
def test_node_does_not_claim_the_files_of_a_node_with_a_similar_name(start: Start, other: str) -> None:
    neighbour = start(dbfilename=other.format("dump.rdb"), appendfilename=other.format("appendonly.aof"))
    write(neighbour, "SET", "a", 1)
    neighbour.server.replication.set_aside.save("abc-1")
    paths = {*Path().rglob("*")}
    write(node := start(), "SET", "a", 1)
    for offset in range(5):
        node.server.replication.set_aside.save(f"def-{offset}")
    assert paths < {*Path().rglob("*")}
    assert len(start().server.replication.set_aside.paths()) == 3


def test_failed_sync_of_the_manifest_is_repeated(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    node, sync_path = start(), Mock(side_effect=[None, OSError(errno.EIO, "Input/output error"), None])
    monkeypatch.setattr("pyredis_cluster.node.persistence.aof.directory.sync_path", sync_path)
    aof = node.server.append_only
    with pytest.raises(OSError, match="Input/output"):
        aof.files.put(aof.files.manifest)
    for _ in range(3):
        aof.cron()
    assert sync_path.call_count == 3
