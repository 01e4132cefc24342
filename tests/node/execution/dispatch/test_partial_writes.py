"""A write that fails halfway leaves a replica identical to its primary."""

import gc
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from inspect import CO_GENERATOR
from random import Random
from types import FrameType
from typing import Any
from unittest.mock import Mock

import pytest
from pyredis_cluster.chaos.workloads import RandomCommands
from pyredis_cluster.gossip.model.slots import key_slot
from pyredis_cluster.node.execution.client import CLIENT_PRIMARY
from pyredis_cluster.node.execution.dispatch.replay import Replayer
from pyredis_cluster.node.host.system import HOST
from pyredis_cluster.node.modules.builtin.json.document import Document
from pyredis_cluster.node.scripting.running import ScriptRunner

from tests.node.cluster.migration.test_equivalence import contents
from tests.support.node import Node

pytestmark = pytest.mark.allow_internal_errors

HANDLERS = ("pyredis_cluster.node.commands.", "pyredis_cluster.node.modules.builtin.json.commands")
WRAPPERS = ("pyredis_cluster.node.commands.transactions", "pyredis_cluster.node.commands.script")


@contextmanager
def failing_call(number: int) -> Iterator[None]:
    """Raise MemoryError in place of the handlers' call with that number, counting from 0."""

    def profile(frame: FrameType, event: str, argument: object) -> None:
        nonlocal number
        caller = {"c_call": frame, "call": frame.f_back}.get(event)
        name = caller.f_globals.get("__name__", "") if caller else ""
        is_resumed_generator = event == "call" and frame.f_code.co_flags & CO_GENERATOR
        if name.startswith(HANDLERS) and not name.startswith(WRAPPERS) and not is_resumed_generator:
            number -= 1
            if number < 0:
                raise MemoryError

    gc.disable()  # A collection's callbacks and finalizers would look like calls of the handler.
    sys.setprofile(profile)
    try:
        yield
    finally:
        sys.setprofile(None)
        gc.enable()


@pytest.fixture(autouse=True)
def exit_process(monkeypatch: pytest.MonkeyPatch) -> Mock:
    monkeypatch.setattr(HOST, "exit", mock := Mock())
    return mock


@pytest.mark.parametrize("seed", range(2))
def test_replica_stays_identical_wherever_a_write_fails(
    node: Node, seed: int, exit_process: Mock, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("CRITICAL", "pyredis")
    rng, workload, replica = Random(seed), RandomCommands(["t"]), Node()
    link = replica.connect()
    link.flags |= CLIENT_PRIMARY
    replayer = Replayer(link, lambda reply, name: pytest.fail(f"{name}: {reply!r}"))
    journal: list[list[bytes]] = []
    node.server.journal.subscribe(Mock(journal_entry=lambda data, offset, database, args: journal.append(args)))
    failures = 0
    for _ in range(1500):
        request = workload.generate(rng)
        write: Any = request.commands[0] if rng.random() < 0.98 else ["MOVE", request.key, 1]
        script = ["EVAL", "return redis.pcall(unpack(ARGV))", 0, *write]
        with failing_call(rng.randrange(rng.choice([8, 40]))):
            replies = [node.ask(*args) for args in rng.choice([[write], [script], [["MULTI"], write, ["EXEC"]]])]
        replayer.apply(journal)
        journal.clear()
        if "internal error" in str(replies):
            failures += 1
            assert contents(replica, [key_slot(b"t")]) == contents(node, [key_slot(b"t")]), write
    assert failures > 100
    exit_process.assert_not_called()


def test_script_that_fails_after_a_write_is_journaled_once(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ScriptRunner, "_error_reply", Mock(side_effect=MemoryError))
    assert "internal error" in node.error("EVAL", "redis.call('INCR', 'k') error('x')", 0)
    assert node.propagated() == [[b"INCR", b"k"]]


@pytest.mark.parametrize("has_copies", [False, True])
@pytest.mark.parametrize("method", ["to_bytes", "from_bytes"])
def test_lack_of_memory_never_deletes_a_value(
    node: Node, exit_process: Mock, monkeypatch: pytest.MonkeyPatch, method: str, has_copies: bool
) -> None:
    node.ask("JSON.SET", "k", "$", "[1]")
    if not has_copies:
        node.server.journal.unsubscribe(node.recorder)
    monkeypatch.setattr(Document, method, Mock(side_effect=MemoryError))
    with failing_call(0):
        assert "internal error" in node.error("JSON.ARRAPPEND", "k", "$", "2")
    assert node.ask("JSON.GET", "k", "$[*]") == b"[1]"
    assert exit_process.called == has_copies


@pytest.mark.parametrize("write", [["INCR", "k"], ["EVAL", "redis.call('INCR', 'k')", "0"]])
@pytest.mark.parametrize("failing_entry", ["SELECT", "INCR"])
def test_node_exits_if_it_cannot_journal_a_write(
    node: Node, exit_process: Mock, write: list[str], failing_entry: str
) -> None:
    outcomes = [MemoryError if entry == failing_entry else None for entry in ("SELECT", "INCR")]
    node.server.journal.subscribe(Mock(journal_entry=Mock(side_effect=outcomes)))
    node.ask(*write)
    exit_process.assert_called_once_with(1)


@pytest.mark.parametrize("write", ["FLUSHALL", "FLUSHDB", "SWAPDB 0 1"])
def test_node_exits_if_a_write_to_whole_databases_fails(node: Node, exit_process: Mock, write: str) -> None:
    with failing_call(1):
        node.ask(*write.split())
    exit_process.assert_called_once_with(1)


@pytest.mark.parametrize("policy", ["FLUSH", "REPLACE"])
def test_failed_function_restore_keeps_the_libraries(node: Node, monkeypatch: pytest.MonkeyPatch, policy: str) -> None:
    node.ask("FUNCTION", "LOAD", "#!lua name=lib\nredis.register_function('f', function() return 1 end)")
    monkeypatch.setattr(ScriptRunner, "time_limit", Mock(side_effect=MemoryError))
    assert "internal error" in node.error("FUNCTION", "RESTORE", node.ask("FUNCTION", "DUMP"), policy)
    assert node.ask("FCALL", "f", 0) == 1


def test_replica_exits_if_it_cannot_pass_on_the_stream(node: Node, exit_process: Mock) -> None:
    node.server.journal.subscribe(Mock(journal_entry=Mock(side_effect=MemoryError)))
    node.server.journal.append_raw(b"PING\r\n")
    exit_process.assert_called_once_with(1)


def test_write_is_journaled_even_if_an_observer_fails(node: Node) -> None:
    node.server.dispatcher.observers = (Mock(after_command=Mock(side_effect=MemoryError)),)
    node.ask("MULTI")
    node.ask("INCR", "k")
    assert node.ask("EXEC") == [1]
    assert node.propagated() == [[b"INCR", b"k"]]
