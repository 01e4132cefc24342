"""What the fuzzers check for each input. This module does not need atheris, so `make test` runs its seeds too.

Invalid input must be rejected with the documented error. Whatever a node accepts, it must be able to use, replicate,
save and load again. No input may cause an internal error.
"""

import json
import socket
from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import closing, suppress
from io import BytesIO
from itertools import islice
from pathlib import Path
from random import Random
from unittest.mock import patch
from zlib import crc32

import msgpack
from pyredis_cluster.backup.offline import ReadOnlyAof
from pyredis_cluster.client.protocol.resp import encode_command, encode_commands
from pyredis_cluster.node.execution.dispatch.replay import Replayer
from pyredis_cluster.node.host import internal_errors
from pyredis_cluster.node.persistence.aof.blocks import encode_header
from pyredis_cluster.node.persistence.rdb.load import FileLoad
from pyredis_cluster.node.persistence.rdb.writer import write_snapshot
from pyredis_cluster.node.protocol.parser import RequestParser
from pyredis_cluster.node.scripting import engine
from pyredis_cluster.node.storage.codecs import rdb
from pyredis_cluster.node.storage.codecs.errors import LoadError, RdbFormatError
from pyredis_cluster.node.storage.keyspace import metadata
from pyredis_cluster.node.storage.keyspace.digest import dataset_digest
from pyredis_cluster.node.storage.types.payload import seal, unseal
from pyredis_cluster.node.storage.types.rewrite import rewrite_key

from tests.bench import sweep
from tests.chaos.fuzz import Requests
from tests.node.native import test_lua_codecs as lua_codecs
from tests.node.protocol.test_parser import StrictParser
from tests.node.storage.codecs.test_small_encodings import encode_ziplist, encode_zipmap
from tests.support.node import Node
from tests.support.value_types import CREATE, GROW

BULK_MAX_BYTES = 1 << 20
CALLS_PER_KEY = 6
KEYS_USED_MAX = 3
SEED_SIZES = 3, 12

MODULE_CALLS = {
    b"ReJSON-RL": "JSON.GET key $..*; JSON.CLEAR key $.*; JSON.RESP key",
    b"PyBloom": "BF.INFO key; BF.MEXISTS key a b; BF.SCANDUMP key 0",
    b"PyCuckoo": "CF.INFO key; CF.COUNT key a; CF.DEL key element-1; CF.SCANDUMP key 0",
    b"PyCMS": "CMS.INFO key; CMS.QUERY key a; CMS.MERGE key 1 key",
    b"PyTopK": "TOPK.INFO key; TOPK.LIST key WITHCOUNT; TOPK.INCRBY key a 9",
    b"PyTDigest": "TDIGEST.QUANTILE key 0 0.5 1; TDIGEST.CDF key 1; TDIGEST.TRIMMED_MEAN key 0.1 0.9; TDIGEST.INFO key",
    b"PySuggest": "FT.SUGGET key e FUZZY WITHSCORES; FT.SUGDEL key element-1",
    b"vectorset": "VINFO key; VEMB key element-1; VSIM key ELE element-1; VREM key element-1; VRANDMEMBER key 3",
    b"TSDB-TYPE": "TS.INFO key DEBUG; TS.GET key; TS.RANGE key - + AGGREGATION avg 2; TS.DEL key 1 2",
}
"""Calls on the types that the benchmarks' sweep does not have."""

Args = list[bytes]


def _words(text: str) -> Args:
    return text.encode().split()


def _build_values() -> Iterator[list[Args]]:
    """Yield the commands that create a small value named `key`, for each type and size."""
    for size in SEED_SIZES:
        for fixture in sweep.FIXTURES.values():
            yield [_words(" ".join(map(str, args))) for args in fixture.build("key", size)]
        for name in MODULE_CALLS:
            first = [_words(CREATE[name])] if name in CREATE else []
            yield first + [_words(GROW[name].format(n=n)) for n in range(size)]


def _create_node(**directives: str) -> Node:
    return Node(databases="2", proto_max_bulk_len=str(BULK_MAX_BYTES), **directives)


class Target(ABC):
    """Gives inputs to one node, and copies what that node has accepted to another."""

    def __init__(self) -> None:
        self.node, self.copy = _create_node(), _create_node()
        self._calls = {name: [*map(_words, calls.split(";"))] for name, calls in MODULE_CALLS.items()}
        for commands, letter in zip(_build_values(), sweep.FIXTURES, strict=False):
            self._create(self.node, commands)
            calls = self._calls.setdefault(self.node.ask("TYPE", "key"), [])
            for call in sweep.CALLS[letter]:
                args = next(sweep.generate_calls(call, size=10, copies=1, dump=b""))
                calls.append([b"key" if word == f"{letter}:0" else _encode(word) for word in args])
        for name, calls in self._calls.items():
            calls.append(_words(GROW[name].format(n=99)))

    @abstractmethod
    def seeds(self) -> Iterator[bytes]:
        """Yield the valid inputs from which the fuzzer starts."""

    @abstractmethod
    def _check(self, data: bytes) -> None: ...

    def check(self, data: bytes) -> None:
        """Raise an exception if the input reveals a bug."""
        self._clear(self.node)
        errors = internal_errors.get_total()
        self._check(data)
        assert internal_errors.get_total() == errors, "an internal error was reported"

    @staticmethod
    def _clear(node: Node) -> None:
        for database in filter(len, node.server.keyspace.databases):
            database.flush(False, True)
        metadata.load_aux(node.server.keyspace, {})
        node.propagated()

    def _create(self, node: Node, commands: list[Args]) -> None:
        self._clear(node)
        for args in commands:
            assert not node.run(*args).startswith(b"-"), args

    def _create_values(self) -> Iterator[Node]:
        """Yield a node that has one value named `key`, for each type, size and encoding."""
        limits = ("hash-max-listpack-entries", "set-max-listpack-entries", "set-max-intset-entries")
        limits += ("zset-max-listpack-entries", "list-max-listpack-size", "stream-node-max-entries")
        node = _create_node(**{name.replace("-", "_"): str(SEED_SIZES[0] + 1) for name in limits})
        for commands in _build_values():
            self._create(node, commands)
            yield node

    @staticmethod
    def _snapshot(node: Node) -> bytes:
        keyspace = node.server.keyspace
        slots = keyspace.list_used_slots()  # Instrumented C code takes long to pass the empty ones.
        return b"".join(write_snapshot(keyspace, slots=slots, aux=metadata.to_aux(keyspace), checksum=False))

    @staticmethod
    def _load(node: Node, snapshot: bytes) -> None:
        load = FileLoad(Path(), node.server.keyspace, node.server.config, expired_before_ms=None, verify_checksum=False)
        for _ in load.read(BytesIO(snapshot)):
            pass

    def _replay(self, commands: list[Args]) -> None:
        def fail(reply: bytes, name: str) -> None:
            raise AssertionError(f"the copy rejected {name}: {reply!r}")

        Replayer(self.copy.server.create_replay_client(), fail).apply(commands)

    def _assert_copy_is_equal(self, how: str) -> None:
        assert dataset_digest(self.copy.server.keyspace) == dataset_digest(self.node.server.keyspace), how

    def _check_reload(self) -> None:
        """Copy the data with the commands of an AOF rewrite, and then with a snapshot."""
        self._clear(self.copy)
        commands = []
        for database in self.node.server.keyspace.databases:
            commands.append([b"SELECT", b"%d" % database.index])
            for key in database.keys():  # noqa: SIM118 - a database is not a mapping
                commands += rewrite_key(key, database.get_raw(key), database.expiry_ms(key))
        self._replay(commands)
        self._assert_copy_is_equal("after a rewrite")
        self._clear(self.copy)
        self._load(self.copy, self._snapshot(self.node))
        self._assert_copy_is_equal("after a snapshot")

    def _check_usable(self, data: bytes) -> None:
        """Run a few commands on each loaded key, which a replica must be able to follow."""
        node, rng = self.node, Random(crc32(data))
        self._check_reload()
        node.propagated()
        for key in [*islice(node.client.db.keys(), KEYS_USED_MAX)]:
            if calls := self._calls.get(node.ask("TYPE", key)):
                for args in rng.choices(calls, k=CALLS_PER_KEY):
                    node.run(*(key if word == b"key" else word for word in args))
                    node.server.blocking.release(node.client)
        self._replay(node.propagated())
        self._assert_copy_is_equal("on a replica")


def _encode(word: object) -> bytes:
    return word if isinstance(word, bytes) else str(word).encode()


class Resp(Target):
    """A client's bytes, through both parsers and then through a socket to the commands."""

    APPLICATION = "on nopass ~* &* +@all -@admin -@dangerous -@scripting"

    def __init__(self) -> None:
        super().__init__()
        self.node.ask("ACL", "SETUSER", "default", *self.APPLICATION.split())
        self.node.server.reactor.update_clock = lambda: None

    def seeds(self) -> Iterator[bytes]:
        yield b"PING\r\nSET k \"a\\x00 b\"\nMULTI\r\nGET 'k'\r\nEXEC\r\nHELLO 3\r\nSUBSCRIBE c\r\n"
        requests = Requests(Random(0))
        for commands in _build_values():
            yield encode_commands(commands) + b"".join(requests.next() for _ in range(8))

    def _check(self, data: bytes) -> None:
        cut = crc32(data) % (len(data) + 1)
        fast, strict = RequestParser(BULK_MAX_BYTES), StrictParser(BULK_MAX_BYTES)
        assert fast.feed(data[:cut]) + fast.feed(data[cut:]) == strict.feed(data)
        assert (str(fast.error), fast.tail_bytes) == (str(strict.error), strict.tail_bytes)

        self._clear(self.copy)
        self.node.server.journal.subscribe(recorder := _Journal())
        self._send(data[:cut], data[cut:])
        self.node.server.journal.unsubscribe(recorder)
        self._replay(recorder.commands)
        self._assert_copy_is_equal("on a replica")
        self._check_reload()

    def _send(self, *chunks: bytes) -> None:
        server = self.node.server
        near, far = socket.socketpair()
        near.setblocking(False)
        connection = server.build_connection(near)
        server.accept(connection, b"fuzzer:0")
        with closing(far), suppress(ConnectionError):
            for chunk in chunks:
                far.sendall(chunk)
                while events := server.reactor._poller.poll(0):
                    server.reactor._drain(events)
        connection.close("the end")


class _Journal:
    """Records a journal's commands, with the database of each."""

    def __init__(self) -> None:
        self.commands: list[Args] = []

    def journal_entry(self, data: bytes, offset: int, database: int, args: Args) -> None:
        self.commands += [b"SELECT", b"%d" % max(0, database)], [*args]


class Restore(Target):
    """The body of a DUMP payload. It gets a valid checksum, as anybody can compute one."""

    def seeds(self) -> Iterator[bytes]:
        for node in self._create_values():
            yield unseal(node.ask("DUMP", "key"))
        yield from _old_encodings()

    def _check(self, data: bytes) -> None:
        reply = self.node.run(b"RESTORE", b"key", b"0", seal(data, rdb.VERSION_MAX))
        if reply == b"+OK\r\n":
            self._check_usable(data)
        else:
            assert reply.startswith(b"-ERR Bad data format"), reply


def _old_encodings() -> Iterator[bytes]:
    """Yield the values that only earlier versions of Redis write."""
    pairs = [b"field", b"1", b"-70000", b"2.5"]
    ziplist = rdb.encode_string(encode_ziplist(pairs))
    for code in (rdb.TYPE_LIST_ZIPLIST, rdb.TYPE_ZSET_ZIPLIST, rdb.TYPE_HASH_ZIPLIST):
        yield b"%c%b" % (code, ziplist)
    yield b"%c\x01%b" % (rdb.TYPE_LIST_QUICKLIST, ziplist)
    yield b"%c%b" % (rdb.TYPE_HASH_ZIPMAP, rdb.encode_string(encode_zipmap(pairs)))
    yield b"%c\x01\x01a\x031.5" % rdb.TYPE_ZSET


class Rdb(Target):
    """A snapshot without a checksum, as from a file or a primary."""

    def seeds(self) -> Iterator[bytes]:
        for node in self._create_values():
            node.ask("PEXPIRE", "key", 1000)
            node.ask("COPY", "key", "other", "DB", 1)
            yield self._snapshot(node)
        node.ask("FT.CREATE", "index", "SCHEMA", "field", "TAG")
        yield self._snapshot(node)
        for body in _old_encodings():
            yield b"REDIS0006%b\x03key%b\xff%b" % (body[:1], body[1:], bytes(8))

    def _check(self, data: bytes) -> None:
        try:
            self._load(self.node, data)
        except RdbFormatError:
            return
        self._check_usable(data)


class Aof(Target):
    """An append-only file in the working directory. `BLOCK` starts a block, which then gets a valid checksum."""

    BLOCK = b"#BLOCK"

    def seeds(self) -> Iterator[bytes]:
        history = b"#HISTORY:7 " + b"a" * 40 + b"\r\n#TS:1700000000\r\n"
        transaction = encode_commands(map(_words, ("SELECT 1", "MULTI", "SET k v PXAT 1", "INCR n", "EXEC")))
        for node, commands in zip(self._create_values(), _build_values(), strict=True):
            yield encode_commands(commands) + transaction
            yield self._snapshot(node) + self.BLOCK + history + transaction + self.BLOCK + encode_command(commands[0])

    def _check(self, data: bytes) -> None:
        contents, *blocks = data.split(self.BLOCK)
        for block in blocks:
            contents += encode_header([block], len(contents), 0) + block
        (path := Path("fuzzed.aof")).write_bytes(contents)
        server = self.node.server
        server.state.is_loading = True
        try:
            for _ in ReadOnlyAof(server, path).create_load().steps():
                pass
        except LoadError:
            return
        finally:
            server.state.is_loading = server.config.appendonly = False
        self._check_reload()


class Lua(Target):
    """The input of a script's codec, which the first byte selects. The C and Lua versions must agree."""

    STRUCT = """
        local format, data = string.match(ARGV[1], '^(%Z*)%z?(.*)$')
        local values = {struct.unpack(format, data)}
        return {{pcall(struct.size, format)}, values, struct.pack(format, unpack(values))}
    """
    SCRIPTS = lua_codecs.FROM_JSON, lua_codecs.FROM_MSGPACK, STRUCT

    def __init__(self) -> None:
        super().__init__()
        with patch.object(engine, "_extension_path", return_value=None):
            self.copy.ask("EVAL", "return 1", 0)

    def seeds(self) -> Iterator[bytes]:
        rng = Random(0)
        for document in (lua_codecs.random_document(rng) for _ in range(30)):
            yield b"\0" + json.dumps(document).encode()
            yield b"\1" + msgpack.packb(document)
        for layout in (b">bBhHlLi3I8", b"<!4xfds", b"Bc0c2 T"):
            yield b"\2" + layout + b"\0" + b"\2abcdefg\0" * 6

    def _check(self, data: bytes) -> None:
        script, argument = self.SCRIPTS[data[0] % len(self.SCRIPTS) if data else 0], data[1:]
        with_c, with_lua = (node.run(b"EVAL", script.encode(), b"0", argument) for node in (self.node, self.copy))
        assert with_c == with_lua or (script is lua_codecs.FROM_MSGPACK and lua_codecs.has_table_key(argument))


TARGETS: dict[str, type[Target]] = {kind.__name__.lower(): kind for kind in (Resp, Rdb, Restore, Aof, Lua)}
