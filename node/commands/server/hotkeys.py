"""HOTKEYS subcommands: find the keys that use the most CPU time or network traffic (Redis 8.6: hotkeys.c)."""

from collections.abc import Callable, Sequence

from pyredis_cluster.gossip.model import slot_set
from pyredis_cluster.gossip.model.slots import SLOT_COUNT

from ...execution.client import Client
from ...execution.command import command
from ...execution.observability.heavy_hitters import HeavyHitters
from ...execution.observability.hot_keys import HotKeys, Plan
from ...protocol.arguments.numbers import integer_or_none, parse_integer_between
from ...protocol.arguments.options import Options, option, repeated
from ...protocol.errors import CommandError
from ...protocol.reply import OK, array, bulk, integer
from ...server.data_node import DataNode
from ..components import node_command
from ..docs import container_help

SPECIAL_REQUEST = "request_policy:special"
FLAGS = "admin noscript"
GROUP = "server"
METRICS = (b"CPU", b"NET")
COUNT_MAX = 64
DURATION_MAX_S = 1_000_000
_FIRST_METRIC = 4


def _range_parser(low: int, high: int, error: str) -> Callable[[bytes], int]:
    return lambda arg: parse_integer_between(arg, low, high, error)


def _slot_argument_count(args: list[bytes], first: int) -> int:
    count = parse_integer_between(args[first], 1, SLOT_COUNT, f"SLOTS count must be between 1 and {SLOT_COUNT}")
    if first + count >= len(args):
        raise CommandError("not enough slot numbers provided")
    return count + 1


def _parse_slots(count: bytes, *words: bytes) -> frozenset[int]:
    numbers = [integer_or_none(word) for word in words]
    slots = frozenset(number for number in numbers if number is not None and 0 <= number < SLOT_COUNT)
    if None in numbers or any(number not in slots for number in numbers):
        raise CommandError("Invalid or out of range slot")
    if len(slots) < len(numbers):
        raise CommandError("duplicate slot number")
    return slots


class _Options(Options):
    count: int = option("COUNT", _range_parser(1, COUNT_MAX, f"COUNT must be between 1 and {COUNT_MAX}"), 10)
    duration_s: int = option(
        "DURATION", _range_parser(0, DURATION_MAX_S, f"DURATION must be between 0 and {DURATION_MAX_S}"), 0
    )
    sample_ratio: int = option("SAMPLE", _range_parser(1, (1 << 31) - 1, "SAMPLE ratio must be positive"), 1)
    slots: Sequence[frozenset[int]] = repeated("SLOTS", _parse_slots, takes=_slot_argument_count)


def _parse_metrics(args: list[bytes]) -> list[bytes]:
    """Parse the `METRICS count metric ...` arguments of HOTKEYS START."""
    if len(args) < _FIRST_METRIC or args[2].upper() != b"METRICS":
        raise CommandError("METRICS parameter is required")
    count = parse_integer_between(args[3], 1, len(METRICS), f"METRICS count must be > 0 and <= {len(METRICS)}")
    words = [word.upper() for word in args[_FIRST_METRIC : _FIRST_METRIC + count]]
    for metric in METRICS:
        if words.count(metric) > 1:
            raise CommandError(f"METRICS {metric.decode()} defined more than once!")
    if len(words) != count:
        raise CommandError("METRICS count does not match number of metric types provided")
    if not set(words) & set(METRICS):
        raise CommandError("METRICS no valid metrics passed. Supported: CPU|NET")
    return words


@node_command("hotkeys|start", arity=-2, flags=FLAGS, since="8.6.0", group=GROUP, tips=(SPECIAL_REQUEST,))
def hotkeys_start(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """HOTKEYS START METRICS count [CPU] [NET] [COUNT k] [DURATION seconds] [SAMPLE ratio] [SLOTS count slot [slot ...]] -> OK

    Starts tracking the keys that use the most CPU time or network traffic.
    Complexity: O(1)
    """  # noqa: E501
    session = server.observation.hot_keys
    if session is not None and session.active:
        raise CommandError("hotkey tracking session already in progress")
    metrics = _parse_metrics(args)
    options = _Options.parse(args, _FIRST_METRIC + len(metrics))
    if options.slots and not server.config.cluster_enabled:
        raise CommandError("SLOTS parameter cannot be used in non-cluster mode")
    if len(options.slots) > 1:
        raise CommandError("SLOTS parameter already specified")
    slots = options.slots[0] if options.slots else None
    for slot in slots or ():
        if not server.cluster.core.slot_map.owned[slot]:
            raise CommandError(f"slot {slot} not handled by this node")
    plan = Plan(
        cpu=b"CPU" in metrics,
        net=b"NET" in metrics,
        count=options.count,
        duration_ms=options.duration_s * 1000,
        sample_ratio=options.sample_ratio,
        slots=slots,
    )
    server.observation.start_hot_keys(HotKeys(plan, server.clock, server.rng))
    return OK


@node_command("hotkeys|stop", arity=2, flags=FLAGS, since="8.6.0", group=GROUP, tips=(SPECIAL_REQUEST,))
def hotkeys_stop(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """HOTKEYS STOP -> OK | null

    Stops tracking and keeps the results.
    Complexity: O(1)
    """
    return OK if server.observation.stop_hot_keys() else client.resp.null


@node_command("hotkeys|reset", arity=2, flags=FLAGS, since="8.6.0", group=GROUP, tips=(SPECIAL_REQUEST,))
def hotkeys_reset(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """HOTKEYS RESET -> OK

    Discards the results. Tracking must be stopped first.
    Complexity: O(1)
    """
    observation = server.observation
    if observation.hot_keys is not None and observation.hot_keys.active:
        raise CommandError("hotkey tracking session in progress, stop tracking first")
    observation.hot_keys = None
    return OK


def _selected_slots(server: DataNode, client: Client, session: HotKeys) -> bytes:
    """Encode the tracked slot ranges, each as [first, last] or [slot]."""
    mask = slot_set.ALL_SLOTS
    if session.plan.slots is not None:
        mask = slot_set.mask_of(session.plan.slots)
    elif client.config.cluster_enabled:
        mask = server.cluster.core.myself.owned
    return array([array([*map(integer, dict.fromkeys(each))]) for each in slot_set.ranges(mask)])


def _top_keys(found: HeavyHitters, session: HotKeys, unit: int) -> bytes:
    ratio = session.plan.sample_ratio
    top = [(key, weight * ratio // unit) for key, weight in found.top(session.plan.count)]
    return array([part for key, weight in top for part in (bulk(key), integer(weight))])


@node_command(
    "hotkeys|get",
    arity=2,
    flags=FLAGS,
    since="8.6.0",
    group=GROUP,
    tips=("nondeterministic_output", SPECIAL_REQUEST, "response_policy:special"),
)
def hotkeys_get(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """HOTKEYS GET -> array with a map | null

    Returns the keys that used the most CPU time and network traffic, and the session's totals.
    Complexity: O(K) where K is the number of hotkeys returned.
    """
    session = server.observation.hot_keys
    if session is None:
        return client.resp.null
    plan = session.plan
    fields: dict[str, bytes] = {}
    fields["tracking-active"] = integer(session.active)
    fields["sample-ratio"] = integer(plan.sample_ratio)
    fields["selected-slots"] = _selected_slots(server, client, session)
    parts = {"sampled-commands-selected-slots": session.sampled} if plan.slots and plan.sample_ratio > 1 else {}
    parts |= {"all-commands-selected-slots": session.selected} if plan.slots else {}
    parts["all-commands-all-slots"] = session.all
    fields |= {f"{name}-us": integer(totals.cpu_ns // 1000) for name, totals in parts.items()}
    fields |= {f"net-bytes-{name}": integer(totals.net_bytes) for name, totals in parts.items()}
    fields["collection-start-time-unix-ms"] = integer(session.started.unix_ms)
    fields["collection-duration-ms"] = integer(session.duration_ms)
    if plan.cpu:
        fields["total-cpu-time-user-ms"], fields["total-cpu-time-sys-ms"] = map(integer, session.used_ms)
    if plan.net:
        fields["total-net-bytes"] = integer(session.by_net.total * plan.sample_ratio)
    if plan.cpu:
        fields["by-cpu-time-us"] = _top_keys(session.by_cpu, session, 1000)
    if plan.net:
        fields["by-net-bytes"] = _top_keys(session.by_net, session, 1)
    return array([client.resp.map([part for name, value in fields.items() for part in (bulk(name.encode()), value)])])


@command("hotkeys|help", arity=2, flags="loading stale", since="8.6.1", group=GROUP)
def hotkeys_help(client: Client, args: list[bytes]) -> bytes:
    """HOTKEYS HELP -> array

    Returns helpful text about the different subcommands.
    Complexity: O(1)
    """
    return container_help(client)
