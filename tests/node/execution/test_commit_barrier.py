"""Under `appendfsync always`, output waits for an fsync if it could reveal a write, and only then."""

import os
import socket
from contextlib import ExitStack, suppress
from math import inf
from random import Random
from threading import Semaphore

import hiredis
import pytest
import trio
from pyredis_cluster.client.protocol.resp import encode_commands
from pyredis_cluster.gossip.model.slots import SLOT_COUNT
from pyredis_cluster.node.execution.commit import barrier, last_writes
from pyredis_cluster.node.host.system import HOST
from pyredis_cluster.node.networking.reactor import READABLE, WRITABLE
from pyredis_cluster.node.persistence.aof import group_delay


class Session:
    """A client on a socket pair."""

    def __init__(self, server, stack):
        ours, self.sock = map(stack.enter_context, socket.socketpair())
        ours.setblocking(False)
        self.sock.setblocking(False)
        self._server, self._reader = server, hiredis.Reader(notEnoughData=...)
        self.connection = server.build_connection(ours)
        server.accept(self.connection, b"127.0.0.1:1")
        stack.callback(self.connection.close, "end of test")

    def write(self, *commands):
        self.sock.sendall(encode_commands([word.encode() for word in each.split()] for each in commands))

    def send(self, *commands):
        """Run commands, and return the replies that have been sent by then."""
        self.write(*commands)
        iterate(self._server)
        return self.receive()

    def receive(self):
        with suppress(BlockingIOError):
            while data := self.sock.recv(1 << 16):
                self._reader.feed(data)
        return [*iter(self._reader.gets, ...)]


def iterate(server):
    while events := server.reactor._poller.poll(0, 100):
        server.reactor._drain(events)


class SlowDisk:
    """A node whose fsyncs end only when the test says so."""

    def __init__(self, node, stack):
        self.server, self._stack, self._permits = node.server, stack, Semaphore(0)
        self.server.loader.prepare()
        trio.run(self.server.loader.load)
        self.server.append_only.open()
        stack.callback(self.server.append_only.close)
        stack.callback(self._permits.release, 1000)

    def sync(self, fd):
        assert self._permits.acquire(timeout=10)

    def connect(self):
        return Session(self.server, self._stack)

    def end_fsync(self):
        if writer := self.server.append_only._writer.sync_job:
            self._permits.release()
            writer.wait()
            self.server.reactor.schedule(self.server.barrier)
        iterate(self.server)

    def commit(self, *commands):
        self.connect().send(*commands)
        while self.server.append_only._writer.sync_job:
            self.end_fsync()


@pytest.fixture
def disk(make_node, monkeypatch):
    monkeypatch.setattr(group_delay, "SLOW_FSYNC_NS", inf)  # Its timer runs in real time.
    with ExitStack() as stack:
        slow = SlowDisk(make_node(appendonly="yes", appendfsync="always"), stack)
        monkeypatch.setattr(HOST, "sync_data", slow.sync)
        yield slow


def test_write_waits_for_an_fsync_that_began_after_it(disk):
    first, second = disk.connect(), disk.connect()
    assert first.send("SET a 1") == second.send("SET b 1") == []
    disk.end_fsync()
    assert (first.receive(), second.receive()) == ([b"OK"], [])
    disk.end_fsync()
    assert second.receive() == [b"OK"]


GET_KEY = "EVAL return(redis.call('get',KEYS[1])) 1"


@pytest.mark.parametrize(
    ("write", "read", "waits"),
    [
        ("SET a 2", "GET a", True),
        ("SET a 2", "GET b", False),
        ("SET a 2", "MGET b a", True),
        ("SET a 2", "MGET b c", False),
        ("SET a 2", "LLEN a", True),
        ("SET a 2", "SETNX a 3", True),
        ("SET a 2", "SETNX b 3", True),
        ("SET a 2", "PING; INFO; ECHO a", False),
        ("FLUSHDB", "PING; INFO; ECHO a", False),
        ("SET a 2", "SCAN 0", True),
        ("SET a 2", "DBSIZE", True),
        ("SET a 2", "SORT list BY nosort GET *", True),
        ("SET a 2", f"{GET_KEY} a", True),
        ("SET a 2", f"{GET_KEY} b", False),
        ("SET a 2", "EVAL return(redis.call('get','a')) 1 b", True),
        ("SET a 2", "EVAL return(redis.call('keys','*')) 0", True),
        ("SET a 2", "MULTI; GET a; EXEC", True),
        ("SET a 2", "MULTI; GET b; EXEC", False),
        ("SET a 2", "GET a; GET b", True),
        ("DEL a", "EXISTS a", True),
        ("RENAME a c", "GET c", True),
        ("SORT list ALPHA STORE c", "LLEN c", True),
        ("MULTI; SET c 1; SET a 2; EXEC", "GET a", True),
        ("MULTI; SET c 1; SET a 2; EXEC", "GET b", False),
        ("EVAL redis.call('del','a') 0", "GET a", True),
        ("FLUSHDB", "GET b", True),
        ("SWAPDB 0 1", "GET b", True),
        ("MOVE a 1", "SELECT 1; GET a", True),
        ("XREADGROUP GROUP g c STREAMS stream >", "XPENDING stream g", True),
        ("TS.ADD source 20 1", "TS.RANGE compaction - +", True),
        ("TS.ADD source 20 1", "DUMP compaction", True),
        ("TS.ADD source 20 1", "GET b", False),
        ("HSET doc:1 tag x", "FT.SEARCH index *", True),
        ("JSON.SET json $ 2", "JSON.GET json", True),
        ("SET a 2", "JSON.GET json", False),
    ],
)
def test_read_waits_only_if_it_could_reveal_the_write(disk, write, read, waits):
    disk.commit("MSET a 1 b 1", "RPUSH list a", "XADD stream * f v", "XGROUP CREATE stream g 0", "JSON.SET json $ 1")
    disk.commit("TS.ADD source 1 1", "TS.CREATE compaction", "TS.CREATERULE source compaction AGGREGATION sum 10")
    if read.startswith("FT."):
        disk.commit("FT.CREATE index PREFIX 1 doc: SCHEMA tag TAG")
    assert disk.connect().send(*write.split("; ")) == []
    reader, requests = disk.connect(), read.split("; ")
    assert len(early := reader.send(*requests)) == (0 if waits else len(requests))
    disk.commit()
    assert len(early + reader.receive()) == len(requests)


@pytest.mark.parametrize("read", ["GET a", f"{GET_KEY} a", "MULTI; GET a; EXEC"])
def test_read_that_expires_a_key_waits_for_the_deletion(disk, read):
    disk.commit("SET a 1")
    disk.server.keyspace.databases[0].set_expiry(b"a", 1)
    first, second = disk.connect(), disk.connect()
    assert first.send(*read.split("; ")) == second.send("GET a") == []
    disk.end_fsync()
    assert (first.receive()[-1] in (None, [None]), second.receive()) == (True, [None])


def test_exec_that_a_watched_key_has_failed_waits_for_that_write(disk):
    watcher = disk.connect()
    assert watcher.send("WATCH a", "MULTI", "PING") == [b"OK", b"OK", b"QUEUED"]
    disk.connect().send("SET a 1")
    assert watcher.send("EXEC") == []
    disk.end_fsync()
    assert watcher.receive() == [None]


@pytest.mark.parametrize("size", [1, 10_000])
@pytest.mark.parametrize("listen", ["SUBSCRIBE news", "MONITOR", "HELLO 3; CLIENT TRACKING ON; GET a"])
def test_push_waits_for_its_write_also_behind_released_output(disk, listen, size):
    listener = disk.connect()
    listener.send(*listen.split("; "))
    for number in range(2):
        disk.connect().send("MULTI", "SET a 1", f"PUBLISH news {'ab'[number] * size}", "EXEC")
    assert listener.receive() == []
    disk.end_fsync()
    assert (pushes := listener.receive()) and b"b" * size not in pushes[-1]


@pytest.mark.parametrize("path", ["reply", "writable", "invalidation"])
def test_no_output_bypasses_the_barrier(disk, path):
    server, worker, producer = disk.server, disk.connect(), disk.connect()
    worker.send("HELLO 3", "CLIENT TRACKING ON", "GET k", "BLPOP jobs 0")
    producer.write("LPUSH jobs job")
    if path == "invalidation":
        server.reactor.before_send.append(lambda: server.tracking.invalidate_slots(range(SLOT_COUNT)))
    server.reactor._drain(
        [(producer.connection.fd, READABLE), *[(worker.connection.fd, WRITABLE)] * (path == "writable")]
    )
    assert worker.receive() == []
    disk.end_fsync()
    assert [b"jobs", b"job"] in worker.receive()


@pytest.mark.parametrize("setup", ["PING", "CLIENT REPLY OFF"])
def test_slow_disk_bounds_the_uncommitted_writes(disk, monkeypatch, setup):
    monkeypatch.setattr(barrier, "UNCOMMITTED_MAX_BYTES", 1000)
    writer, reader = disk.connect(), disk.connect()
    writer.send(setup)
    for _ in range(100):
        writer.send(f"APPEND a {'x' * 100}")
    assert disk.server.journal.offset < 1500
    assert reader.send("GET b") == [None]
    disk.commit()
    assert reader.send("STRLEN a") == [100 * 100]


def test_held_replies_are_discarded_if_the_fsync_fails(disk, monkeypatch):
    monkeypatch.setattr(HOST, "sync_data", lambda fd: (disk.sync(fd), os.fsync(1 << 20)))
    writer, reader, other = disk.connect(), disk.connect(), disk.connect()
    assert writer.send("SET a 1") == reader.send("GET a") == []
    disk.end_fsync()
    assert (writer.connection.closed, reader.connection.closed) == (True, True)
    assert writer.receive() == reader.receive() == []
    assert str(*other.send("GET a")).startswith("MISCONF")
    monkeypatch.setattr(HOST, "sync_data", os.fsync)


def test_client_that_waits_for_the_disk_is_not_idle(disk):
    disk.server.config.timeout = 1
    disk.server.clock.update()
    waiting, idle = disk.connect(), disk.connect()
    waiting.send("SET a 1")
    for _ in range(5):
        disk.server.clock.monotonic_ms += 500
        disk.server._check_clients()
    assert (waiting.connection.closed, idle.connection.closed) == (False, True)


@pytest.mark.parametrize("seed", range(5))
def test_replies_stay_in_order_and_show_only_synced_values(disk, monkeypatch, seed):
    monkeypatch.setattr(barrier, "CONNECTION_MAX_BYTES", 20)
    monkeypatch.setattr(last_writes, "INDEXED_MAX_BYTES", 200)
    rng, sessions = Random(seed), [disk.connect() for _ in range(4)]
    unanswered = {session: [] for session in sessions}
    synced = dict.fromkeys("abcdef", 0)

    def check(session, replies):
        for reply in replies:
            name, key = unanswered[session].pop(0).split()
            assert isinstance(reply, int) == (name == "INCR")
            assert int(reply or 0) <= synced[key]

    for _ in range(300):
        if rng.random() < 0.2:
            writer = disk.server.append_only._writer
            with open("appendonlydir/appendonly.aof.1.incr.aof", "rb") as file:
                on_disk = file.read(writer._sync_target[0])
            synced = {key: on_disk.count(b"INCR\r\n$1\r\n%b" % key.encode()) for key in synced}
            disk.end_fsync()
        else:
            requests = [
                f"{rng.choice(['INCR', 'GET', 'GET'])} {rng.choice([*synced])}" for _ in range(rng.randint(1, 3))
            ]
            unanswered[session := rng.choice(sessions)] += requests
            check(session, session.send(*requests))
        for session in sessions:
            check(session, session.receive())
    disk.commit()
    assert all(len(session.receive()) == len(unanswered[session]) for session in sessions)
