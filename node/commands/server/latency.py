"""LATENCY subcommands (Redis: latency.c)."""

from ...execution.client import Client
from ...execution.command import Command, command, subcommands_of
from ...execution.histogram import cumulative_us
from ...execution.observability.latency import LatencyMonitor
from ...protocol.errors import CommandError, as_text
from ...protocol.reply import array, bulk, integer
from ...server.info.latency_report import doctor_report, graph
from ..components import latency_command
from ..docs import container_help

ADMIN = "admin noscript loading stale"
GROUP = "server"
SUM_TIPS = ("request_policy:all_nodes", "response_policy:agg_sum")
PER_NODE_TIPS = ("nondeterministic_output", "request_policy:all_nodes", "response_policy:special")


def _now_s(client: Client) -> int:
    return client.clock.uncached_unix_us() // 1_000_000


@latency_command("latency|latest", arity=2, flags=ADMIN, since="2.8.13", group=GROUP, tips=PER_NODE_TIPS)
def latency_latest(latency: LatencyMonitor, client: Client, args: list[bytes]) -> bytes:
    """LATENCY LATEST -> array

    Returns the latest and the maximum latency of each event.
    Complexity: O(1)
    """
    events = latency.events
    return array(
        [
            array([bulk(name.encode()), *map(integer, (*event.samples[-1], event.worst_ms))])
            for name, event in events.items()
        ]
    )


@latency_command("latency|history", arity=3, flags=ADMIN, since="2.8.13", group=GROUP, tips=PER_NODE_TIPS)
def latency_history(latency: LatencyMonitor, client: Client, args: list[bytes]) -> bytes:
    """LATENCY HISTORY event -> array

    Returns the timestamp and latency samples of an event.
    Complexity: O(1)
    """
    event = latency.events.get(as_text(args[2]))
    return array([array([*map(integer, sample)]) for sample in event.samples] if event is not None else [])


@latency_command("latency|reset", arity=-2, flags=ADMIN, since="2.8.13", group=GROUP, tips=SUM_TIPS)
def latency_reset(latency: LatencyMonitor, client: Client, args: list[bytes]) -> bytes:
    """LATENCY RESET [event [event ...]] -> integer

    Resets the latency data of the given events, or of all events.
    Complexity: O(1)
    """
    return integer(latency.reset([*map(as_text, args[2:])]))


@latency_command("latency|graph", arity=3, flags=ADMIN, since="2.8.13", group=GROUP, tips=PER_NODE_TIPS)
def latency_graph(latency: LatencyMonitor, client: Client, args: list[bytes]) -> bytes:
    """LATENCY GRAPH event -> text

    Returns a latency graph for an event.
    Complexity: O(1)
    """
    name = as_text(args[2])
    event = latency.events.get(name)
    if event is None:
        raise CommandError(f"No samples available for event '{name}'")
    return client.resp.verbatim(graph(name, event, _now_s(client)).encode())


@latency_command("latency|doctor", arity=2, flags=ADMIN, since="2.8.13", group=GROUP, tips=PER_NODE_TIPS)
def latency_doctor(latency: LatencyMonitor, client: Client, args: list[bytes]) -> bytes:
    """LATENCY DOCTOR -> text

    Returns a human-readable latency analysis report.
    Complexity: O(1)
    """
    return client.resp.verbatim(doctor_report(latency.events, client.config, _now_s(client)).encode())


def _distribution(client: Client, found: Command) -> list[bytes]:
    """Encode a command's name and latency histogram, or nothing if it has no samples."""
    latencies = found.latency_histogram
    if latencies is None:
        return []
    buckets = [integer(number) for pair in cumulative_us(latencies) for number in pair]
    fields = [bulk(b"calls"), integer(sum(latencies)), bulk(b"histogram_usec"), client.resp.map(buckets)]
    return [bulk(found.name.encode()), client.resp.map(fields)]


def _find_commands(client: Client, name: bytes) -> list[Command]:
    """Return the command with this full name and its subcommands, or an empty list."""
    container, _, sub = name.partition(b"|")
    try:
        found = client.context.table.resolve([container, sub] if sub else [container])
    except CommandError:
        return []
    return [found, *subcommands_of(found)]


@command("latency|histogram", arity=-2, flags=ADMIN, since="7.0.0", group=GROUP, tips=PER_NODE_TIPS)
def latency_histogram(client: Client, args: list[bytes]) -> bytes:
    """LATENCY HISTOGRAM [command [command ...]] -> map

    Returns the cumulative latency distribution of commands, in power-of-two microsecond buckets.
    Complexity: O(N) where N is the number of commands with latency information being retrieved.
    """
    table = client.context.table
    chosen = [found for name in args[2:] for found in _find_commands(client, name)] if len(args) > 2 else table.each()
    return client.resp.map([part for found in chosen for part in _distribution(client, found)])


@command("latency|help", arity=2, flags="loading stale", since="2.8.13", group=GROUP)
def latency_help(client: Client, args: list[bytes]) -> bytes:
    """LATENCY HELP -> array

    Returns helpful text about the different subcommands.
    Complexity: O(1)
    """
    return container_help(client)
