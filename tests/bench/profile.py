"""The entry point of `make profile`, which splits the cost of a command into stages.

Each stage runs the node's own code in isolation on the same input. The rest of a full event-loop iteration is
attributed to the connection and the reactor. Results are medians, in microseconds per operation.
"""

import cProfile
import io
import pstats
import socket
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import dataclass
from statistics import median
from time import perf_counter_ns

import click
from pyredis_cluster._util.terminal import make_console
from pyredis_cluster.node.host.platform import Poller
from pyredis_cluster.node.native.binding import extension_status
from pyredis_cluster.node.networking.reactor import READABLE
from pyredis_cluster.node.protocol.parser import RequestParser
from rich.table import Table

from .inprocess import RECEIVE_BYTES, REQUESTS, STORED_ELEMENTS, InProcessNode, Request, in_process_node

DEFAULT_ROUNDS = 400
FUNCTIONS_SHOWN = 30
READ_BYTES = 16 * 1024
"""The size of a node's socket read."""

PIPELINE_MAX = 256
"""This many requests of any kind fit in one read, and do not pop more than STORED_ELEMENTS."""


@dataclass(frozen=True, slots=True)
class Stages:
    """Microseconds per operation for each stage. `whole` is a full event-loop iteration, without the client."""

    whole: float
    syscalls: float
    parse: float
    dispatch: float
    function: float
    encode: float

    @property
    def rest(self) -> float:
        """The time that is left for the connection and the reactor."""
        return self.whole - self.syscalls - self.parse - self.dispatch - self.function - self.encode


class Profiler:
    """Times the stages of one command at one pipeline depth."""

    def __init__(self, node: InProcessNode, name: str, depth: int, rounds: int) -> None:
        self._node = node
        self._request: Request = REQUESTS[name]
        self._depth = depth
        self._rounds = rounds
        self._number = 0

    def _chunks(self) -> list[tuple[bytes, list[list[bytes]]]]:
        """Return new requests for each iteration, both encoded and as arguments."""
        chunks = []
        for _ in range(self._rounds):
            numbers = range(self._number, self._number + self._depth)
            self._number += self._depth
            chunks.append((self._request.encoded(numbers.start, self._depth), [*map(self._request.words, numbers)]))
        return chunks

    def _median_us(self, work: Callable[[bytes, list[list[bytes]]], int]) -> float:
        """Return the median microseconds per operation. `work` runs one pipeline and returns its nanoseconds."""
        durations_ns = []
        refill_every = max(1, STORED_ELEMENTS // self._depth)
        for number, (data, commands) in enumerate(self._chunks()):
            if number % refill_every == 0:
                self._node.fill(self._request)
            durations_ns.append(work(data, commands))
        return median(durations_ns) / self._depth / 1000

    def _time_iteration(self, data: bytes, commands: list[list[bytes]]) -> int:
        node = self._node
        node.socket.sendall(data)
        began = perf_counter_ns()
        node.run_once()
        took = perf_counter_ns() - began
        node.socket.recv(RECEIVE_BYTES)
        return took

    def _parse(self, data: bytes, commands: list[list[bytes]]) -> int:
        parser = RequestParser(self._node.server.config.proto_max_bulk_len)
        began = perf_counter_ns()
        parser.feed(data)
        return perf_counter_ns() - began

    def _run(self, data: bytes, commands: list[list[bytes]]) -> int:
        client = self._node.connection.client
        run = self._node.server.dispatcher.run
        began = perf_counter_ns()
        run(client, commands)
        took = perf_counter_ns() - began
        client.out.clear()
        return took

    def _functions(self, data: bytes, commands: list[list[bytes]]) -> int:
        client = self._node.connection.client
        function = self._node.server.table.resolve(commands[0]).function
        began = perf_counter_ns()
        for args in commands:
            function(client, args)
        return perf_counter_ns() - began

    def _encode(self, data: bytes, commands: list[list[bytes]]) -> int:
        encode = self._request.encode
        if encode is None:
            return 0
        began = perf_counter_ns()
        for _ in commands:
            encode()
        return perf_counter_ns() - began

    def _syscalls_us(self) -> float:
        """Time the poll, recv and send of one iteration, on a separate socket pair."""
        self._node.fill(self._request)
        reply = self._node.exchange(self._chunks()[0][0])
        server_side, client_side = socket.socketpair()
        with server_side, client_side, closing(Poller()) as poll:
            server_side.setblocking(False)
            poll.register(server_side.fileno(), READABLE)

            def work(data: bytes, commands: list[list[bytes]]) -> int:
                client_side.sendall(data)
                began = perf_counter_ns()
                poll.poll(0)
                server_side.recv(READ_BYTES)
                server_side.send(reply)
                took = perf_counter_ns() - began
                client_side.recv(RECEIVE_BYTES)
                return took

            return self._median_us(work)

    def stages(self) -> Stages:
        self._median_us(self._time_iteration)  # warm up the caches and branch predictors
        whole = self._median_us(self._time_iteration)
        syscalls = self._syscalls_us()
        run, function, encode = map(self._median_us, (self._run, self._functions, self._encode))
        return Stages(whole, syscalls, self._median_us(self._parse), run - function, function - encode, encode)

    def functions(self) -> str:
        """Return cProfile's table, sorted by internal time."""
        profile = cProfile.Profile()

        def work(data: bytes, commands: list[list[bytes]]) -> int:
            self._node.socket.sendall(data)
            profile.enable()
            self._node.run_once()
            profile.disable()
            self._node.socket.recv(RECEIVE_BYTES)
            return 0

        self._median_us(work)
        text = io.StringIO()
        pstats.Stats(profile, stream=text).strip_dirs().sort_stats("tottime").print_stats(FUNCTIONS_SHOWN)
        return text.getvalue()


def _parse_names(_context: click.Context, _parameter: click.Parameter, value: str | None) -> list[str]:
    names = value.upper().split(",") if value else [*REQUESTS]
    if unknown := [name for name in names if name not in REQUESTS]:
        raise click.BadParameter(f"unknown command {', '.join(unknown)}. Choose from {', '.join(REQUESTS)}")
    return names


def _parse_depths(_context: click.Context, _parameter: click.Parameter, value: str) -> list[int]:
    depths = [int(word) if word.isdecimal() else 0 for word in value.split(",")]
    if not all(0 < depth <= PIPELINE_MAX for depth in depths):
        raise click.BadParameter(f"expected comma-separated depths from 1 to {PIPELINE_MAX}")
    return depths


def table_of(results: Sequence[tuple[str, int, Stages]]) -> Table:
    """Render (command, pipeline depth, stages) results as a table."""
    headers = ("P", "whole", "syscalls", "parse", "dispatch", "command", "encode", "reactor, connection")
    table = Table("command", box=None, pad_edge=False, header_style="dim")
    for header in headers:
        table.add_column(header, justify="right")
    for name, depth, stages in results:
        figures = (stages.whole, stages.syscalls, stages.parse, stages.dispatch, stages.function, stages.encode)
        table.add_row(name, str(depth), *(f"{figure:.2f}" for figure in (*figures, stages.rest)))
    return table


@click.command()
@click.option("--tests", "names", callback=_parse_names, help="Profile only these commands, such as get,set.")
@click.option("--pipeline", "depths", callback=_parse_depths, default="1,16", show_default=True)
@click.option("--rounds", type=click.IntRange(1), default=DEFAULT_ROUNDS, show_default=True)
@click.option("--cprofile", is_flag=True, help="Profile by function with cProfile, which inflates call costs.")
def profile(names: list[str], depths: list[int], rounds: int, cprofile: bool) -> None:
    """Show where a node spends its time on a command, in microseconds per operation."""
    console = make_console()
    results = []
    for depth in depths:
        for name in names:
            with in_process_node() as node:
                profiler = Profiler(node, name, depth, rounds)
                if cprofile:
                    console.print(f"{name} -P {depth}, {rounds * depth:,} operations", style="bold")
                    console.print(profiler.functions(), soft_wrap=True)
                else:
                    results.append((name, depth, profiler.stages()))
    if results:
        console.print(table_of(results))
    console.print(f"C extension {extension_status()}; microseconds for each operation")


if __name__ == "__main__":
    profile()
