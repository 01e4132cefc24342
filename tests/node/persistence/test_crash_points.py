"""Crash a node before each file system call in turn, and check that acknowledged writes survive."""

import multiprocessing
import os
import shutil
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Any

import pytest
import trio
from pyredis_cluster.node.host.system import HOST

from tests.support.node import Node
from tests.support.power_cut import cut_power, record_fsyncs

CALLS = ("mkdir", "open", "rename", "sync_data", "sync_file", "truncate", "unlink", "write")
CRASHED = 9
PROCESSES = multiprocessing.get_context("fork")

Tell = Callable[[int], None]


def start() -> Node:
    node = Node(appendonly="yes", appendfsync="always")
    node.server.loader.prepare()
    trio.run(node.server.loader.load)
    node.server.append_only.open()
    return node


def live(tell: Tell) -> None:
    """Increment a counter before, during and after rewrites, and report each value that must be durable."""
    node = start()

    def write() -> int:
        reply: int = node.server.reactor.batch(lambda: node.ask("INCR", "n"))
        node.server.append_only.flush()
        return reply

    tell(write())
    node.ask("BGREWRITEAOF")
    tell(write())
    node.server.persistence.child.wait()
    tell(write())
    node.ask("CONFIG", "SET", "appendonly", "no")
    write()
    node.ask("CONFIG", "SET", "appendonly", "yes")
    last = write()
    node.server.persistence.child.wait()
    tell(last)
    tell(write())


def look(tell: Tell) -> None:
    tell(int(start().ask("GET", "n") or 0))


def crash_before(number: int) -> None:
    """Make this process exit just before its `number`-th call of a function in `CALLS`."""
    process, numbers = os.getpid(), count(1)

    def counted(call: Callable[..., Any]) -> Callable[..., Any]:
        def crash_or_call(*args: Any, **options: Any) -> Any:
            if os.getpid() == process and next(numbers) == number:
                os._exit(CRASHED)
            return call(*args, **options)

        return crash_or_call

    for name in CALLS:
        setattr(HOST, name, counted(getattr(HOST, name)))


def in_process(directory: Path, *work: Callable[[Tell], None]) -> tuple[int | None, int]:
    """Run `work` in a child process in `directory`. Return the exit status and the last number reported."""
    reader, writer = PROCESSES.Pipe(duplex=False)

    def run() -> None:
        os.chdir(directory)
        for each in work:
            each(writer.send)

    process = PROCESSES.Process(target=run)
    process.start()
    process.join()
    writer.close()
    told = 0
    with suppress(EOFError), reader:
        while reader.poll():
            told = reader.recv()
    return process.exitcode, told


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.parametrize("power_cut", [False, True])
def test_acknowledged_writes_survive_every_crash_point(tmp_path: Path, power_cut: bool) -> None:
    directory, kept = tmp_path / "data", tmp_path / "kept"
    for number in count(1):
        directory.mkdir()
        prepare = [lambda tell: record_fsyncs(directory, kept)] if power_cut else []
        status, acknowledged = in_process(directory, *prepare, lambda tell, at=number: crash_before(at), live)
        if power_cut:
            cut_power(directory, kept)
        started, found = in_process(directory, look)
        assert started == 0, f"before call {number}"
        assert found >= acknowledged, f"before call {number}"
        shutil.rmtree(directory)
        if status != CRASHED:
            assert status == 0
            return
