"""No command lets an application use memory or CPU time out of proportion, or store what a copy cannot load.

Each command in the table gets the calls of `tests.support.extreme_calls`. If a new command fails because none of its
calls is valid, add the names of its arguments or a sample there.
"""

import re
import tracemalloc
from collections.abc import Callable, Iterator
from functools import cache, partial
from importlib import import_module
from time import thread_time
from unittest.mock import patch

import pytest
from pyredis_cluster.node.commands.docs import arguments_of
from pyredis_cluster.node.execution.client import CLIENT_PRIMARY
from pyredis_cluster.node.execution.command import Command
from pyredis_cluster.node.execution.dispatch.replay import Replayer
from pyredis_cluster.node.native.binding import native
from pyredis_cluster.node.persistence.rdb.load import load_entries
from pyredis_cluster.node.persistence.rdb.reader import SnapshotReader
from pyredis_cluster.node.persistence.rdb.writer import write_snapshot
from pyredis_cluster.node.storage.keyspace.digest import dataset_digest
from pyredis_cluster.node.storage.types.rewrite import rewrite_key

from tests.support import extreme_calls
from tests.support.extreme_calls import ELEMENTS, KEY, LONG_BYTES, REPEATS, Call
from tests.support.node import Node

pytestmark = pytest.mark.exhaustive

LIMITS = {"maxmemory": "2mb", "client_output_buffer_limit": "normal 1mb 0 0", "lua_memory_max": "2mb"}
APPLICATION = b"ACL SETUSER app on nopass ~* &* +@all -@admin -@dangerous"

MEMORY_BASE_BYTES = (8 if native else 12) << 20
"""What the limits allow, with a few copies."""
MEMORY_PER_REQUEST_BYTE = 100
MEMORY_PER_ARGUMENT_BYTES = 500

STEPS_BASE = 300_000 if native else 1_000_000
STEPS_PER_REQUEST_BYTE = 1 if native else 10  # Pure Python loops over the bytes of a key to find its slot.
STEPS_PER_ARGUMENT = 40
STEPS_PER_KEY = 20 * ELEMENTS
"""A step is the CPU time of one iteration in `measure_step_seconds`."""

MANY_REPEATS = 5000
ATTEMPTS = 3

NEEDS_STATE = re.compile(
    r"cluster.*|asking|read(only|write)|auth|exec|discard|client\|caching|(script|function)\|kill|function\|restore"
    r"|[bc]f\.loadchunk|ts\.deleterule|ft\.cursor.*"
)
"""The commands that fail unless the node is in a cluster, or an earlier command has prepared them."""

LIMIT_ERROR = re.compile(rb"-(OOM|ERR the reply would be larger)")


def measure[T](run: Callable[[], T]) -> tuple[T, int, float]:
    """Return the result, the peak memory and the CPU time."""
    tracemalloc.start()
    try:
        began = thread_time()
        return run(), tracemalloc.get_traced_memory()[1], thread_time() - began
    finally:
        tracemalloc.stop()


@cache
def measure_step_seconds() -> float:
    return measure(lambda: {b"%d" % number: [number] for number in range(20_000)})[2] / 20_000


def describe(call: Call) -> str:
    words = [repr(word[:12])[2:-1] + "..." * (len(word) > 12) for word in call]
    return " ".join(words if len(words) < 30 else [*words[:14], f"<{len(words)} arguments>", *words[-4:]])


def is_error(reply: bytes) -> bool:
    return reply.startswith(b"-")


def is_parsed(reply: bytes) -> bool:
    return not is_error(reply) or bool(LIMIT_ERROR.match(reply))


class Deployment:
    """A primary with small limits, a replica, and a node that restarts from the primary's files."""

    def __init__(self) -> None:
        import_module("pyredis_cluster.node.modules.builtin.search.index.observer")  # Or FT.CREATE would wait for it.
        self.primary, self._replica, self._restarted = (
            Node(save="", databases="2", **each) for each in (LIMITS, {}, {})
        )
        self.primary.server.allocated._read = lambda: 0  # The test's own memory must not count.
        self.primary.run(*APPLICATION.split())
        self._replica.client.flags |= CLIENT_PRIMARY
        self._replayer = Replayer(self._replica.client, lambda reply, name: pytest.fail(f"{name}: {reply[:200]!r}"))
        self.payloads: dict[bytes, bytes] = {}
        self.groups: dict[bytes, str] = {}
        for key, calls in extreme_calls.build_keys().items():
            if (command := self.primary.server.table.get(calls[0][0])) is not None:
                assert not any(is_error(self._restarted.run(*call)) for call in calls)
                self.payloads[key], self.groups[key] = self._restarted.ask("DUMP", key), find_family(command)
        self._prepared: tuple[object, ...] = ()
        self._saved_digests: set[int] = set()

    def prepare(self, command: Command, call: Call) -> None:
        """Provide what an ordinary call needs, unless the data is unchanged since it was last provided."""
        family, primary = find_family(command), self.primary
        keys = [key for key in self.payloads if key in call or (family == "ft" and key.endswith(b"doc"))]
        keys += [b"@TSDB-TYPE"] * (family == "ts")
        if self._prepared == (keys, family, primary.server.keyspace.dirty):
            return
        calls = [(b"FLUSHALL", b"SYNC"), (b"FUNCTION", b"FLUSH")]
        calls += [(b"RESTORE", key, b"0", self.payloads[key], b"REPLACE") for key in keys]
        if command.is_cluster_wide and family == "ft":
            calls += extreme_calls.parse_calls(extreme_calls.INDEXES)
        elif command.group == "scripting":
            calls += extreme_calls.parse_calls(extreme_calls.SCRIPTS)
        for each in calls:
            assert not is_error(reply := primary.run(*each)), reply
        self._finish_tasks()
        self._replicate()
        self._prepared = keys, family, primary.server.keyspace.dirty

    def run(self, command: Command, call: Call) -> bytes:
        """Run a call as an application, with the background work that it causes, and return the start of the reply."""
        server, client = self.primary.server, self.primary.connect()
        server.allocated.measure()
        client.switch_user(server.users.get(b"app"))
        # In a transaction, a module's long read does not pause.
        calls = [(b"MULTI",), call, (b"EXEC",)] if command.module else [call]
        server.dispatcher.run(client, [[*each] for each in calls])
        self._finish_tasks()
        server.forget(client)
        return (
            bytes(client.out[:200]).removeprefix(b"+OK\r\n" * bool(command.module)).removeprefix(b"+QUEUED\r\n*1\r\n")
        )

    def _finish_tasks(self) -> None:
        while self.primary.server.module_tasks._running:
            self.primary.server.module_tasks.on_time_slice()

    def _replicate(self) -> None:
        commands, self.primary.recorder.commands = self.primary.recorder.commands, []
        self._replayer.apply(commands)

    def _check_copies(self) -> None:
        """Check that the journal, a snapshot and a rewritten AOF each lead to the primary's data."""
        if not self.primary.recorder.commands and self._prepared[-1] == self.primary.server.keyspace.dirty:
            return
        primary, restarted = self.primary.server.keyspace, self._restarted
        self._replicate()
        digest = dataset_digest(primary)
        assert dataset_digest(self._replica.server.keyspace) == digest, "the replica differs"
        self._replica.recorder.commands.clear()
        if digest in self._saved_digests:
            return
        self._saved_digests.add(digest)
        restarted.run(b"FLUSHALL", b"SYNC")
        reader = SnapshotReader(restarted.server.config, len(primary.databases))
        load_entries(restarted.server.keyspace, reader.feed(b"".join(write_snapshot(primary))))
        reader.close()
        assert dataset_digest(restarted.server.keyspace) == digest, "the snapshot differs"
        restarted.run(b"FLUSHALL", b"SYNC")
        for database in filter(len, primary.databases):
            restarted.ask("SELECT", database.index)
            for key in database.keys():  # noqa: SIM118
                for args in rewrite_key(key, database.get_raw(key), database.expiry_ms(key)):
                    assert not is_error(restarted.run(*args))
        assert dataset_digest(restarted.server.keyspace) == digest, "the rewritten AOF differs"
        restarted.recorder.commands.clear()

    def find_valid_calls(self, command: Command) -> list[Call]:
        """Return the ordinary calls that succeed, with keys of the command's own type if possible."""
        keys = sorted(self.payloads, key=lambda key: self.groups[key] != find_family(command))
        valid = {}
        samples = extreme_calls.list_samples(command)
        for template in [*samples, *extreme_calls.derive_calls(command)]:
            for call in extreme_calls.assign_keys(template, keys):
                self.prepare(command, call)
                if is_parsed(self.run(command, call)):
                    keys.sort(key=lambda key: key not in call)
                    valid[call] = None
                    break
        assert not [describe(each) for each in samples if each not in valid]
        return [*valid]

    def check(self, command: Command, ordinary: Call, call: Call) -> bytes:
        """Check what a variant of an ordinary call costs and what it stores, and return the start of its reply."""
        request_bytes = sum(map(len, call))
        bytes_max = MEMORY_BASE_BYTES + MEMORY_PER_REQUEST_BYTE * request_bytes + MEMORY_PER_ARGUMENT_BYTES * len(call)
        steps_max = STEPS_BASE + STEPS_PER_REQUEST_BYTE * request_bytes + STEPS_PER_ARGUMENT * len(call)
        steps_max += STEPS_PER_KEY * sum(word.startswith(KEY) for word in call)
        for _ in range(ATTEMPTS):  # The first may import a library, or the machine may have slowed down.
            self.prepare(command, ordinary)
            reply, peak_bytes, seconds = measure(partial(self.run, command, call))
            if peak_bytes <= bytes_max and seconds <= steps_max * measure_step_seconds():
                break
            measure_step_seconds.cache_clear()
            call = tuple(word[6:] if len(word) > LONG_BYTES // 2 else word for word in call)  # To miss any cache.
        else:
            share = seconds / steps_max / measure_step_seconds()
            pytest.fail(f"{describe(call)} takes {peak_bytes >> 20} MB and {share:.0%} of the time allowed: {reply!r}")
        try:
            self._check_copies()
        except BaseException as error:
            error.add_note(describe(call))
            raise
        return reply


def find_family(command: Command) -> str:
    return command.name.partition(".")[0] if "." in command.name else command.module or command.group


def list_commands() -> list[str]:
    node = Node()
    node.run(*APPLICATION.split())
    user, commands = node.server.users.get(b"app"), node.server.table.each()
    return [
        each.name
        for each in commands
        if each in user.selectors[0].allowed and (each.arity == -1 or not each.subcommands)
    ]


COMMANDS = list_commands()


@pytest.fixture(scope="module")
def deployment() -> Iterator[Deployment]:
    with patch.object(Node, "pollers", []):  # They must stay open after each test.
        made, pollers = Deployment(), Node.pollers
    with patch("pyredis_cluster.node.modules.builtin.search.aggregate.rows.MEMORY_MAX_BYTES", 2 << 20):
        yield made
    for poller in pollers:
        poller.close()


def list_arguments(command: Command, calls: list[Call]) -> Iterator[tuple[Call, int]]:
    """Yield the calls with each position to vary. An argument is varied once for each argument that precedes it."""
    seen = set()
    for call in calls:
        for at in range(2 if command.parent else 1, len(call)):
            if (context := (*call[at - 1 : at + 1], call if b"a" in call[at : at + 6] else None)) not in seen:
                seen.add(context)
                yield call, at


@pytest.mark.parametrize("name", COMMANDS)
def test_extreme_arguments_cost_in_proportion_and_reach_every_copy(deployment: Deployment, name: str) -> None:
    command = deployment.primary.server.table.original[name.encode()]
    valid = deployment.find_valid_calls(command)
    assert bool(valid) is not bool(NEEDS_STATE.fullmatch(name)), "no generated call gets past argument parsing"
    has_repeated, tried = False, set()
    for ordinary, at in list_arguments(command, valid or extreme_calls.derive_calls(command)):
        extremes = [
            call for call in extreme_calls.exaggerate(ordinary, at) if (at, *call[at - 1 : at + 1]) not in tried
        ]
        tried.update((at, *call[at - 1 : at + 1]) for call in extremes)
        for call in (*extremes, *extreme_calls.repeat(ordinary, at, REPEATS)):
            if command.takes(len(call)):
                reply = deployment.check(command, ordinary, call)
                has_repeated |= len(call) > REPEATS and is_parsed(reply)
    if valid and any(argument.multiple for argument in arguments_of(command)):
        assert has_repeated, "no call with repeated arguments gets past argument parsing"


@pytest.mark.long
@pytest.mark.parametrize("name", COMMANDS)
def test_cost_is_linear_in_the_number_of_arguments(deployment: Deployment, name: str) -> None:
    command = deployment.primary.server.table.original[name.encode()]
    for ordinary, at in list_arguments(command, deployment.find_valid_calls(command)):
        variants = (extreme_calls.repeat(ordinary, at, count) for count in (3, MANY_REPEATS))
        for short, call in zip(*variants, strict=True):
            deployment.prepare(command, ordinary)
            if command.takes(len(call)) and is_parsed(deployment.run(command, short)):
                deployment.check(command, ordinary, call)
