"""The TS.* commands."""

from math import isfinite, nan
from typing import Any, Literal

from pyredis_cluster.node.modules.api import (
    OK,
    CommandError,
    Context,
    Key,
    WritableKey,
    create_random,
    parse_float,
    parse_integer,
)

from .base import INDEX, INVALID_TIMESTAMP, INVALID_VALUE, TimeSeries, module, require_value

__all__ = ["module"]


def _parse_value(text: bytes) -> float:
    try:
        if isfinite(value := parse_float(text)):
            return value
    except CommandError:
        if text.lower() in (b"nan", b"-nan", b"+nan"):
            return nan
    raise CommandError(INVALID_VALUE)


@module.command("ts.create", in_place=True, fast=True)
def create(key: WritableKey[TimeSeries], *options: bytes) -> str:
    """Creates a time series.

    Complexity: O(1)
    """
    from .engine import writes

    writes.create(key, options)
    return OK


@module.command("ts.alter", in_place=True)
def alter(key: WritableKey[TimeSeries], *options: bytes) -> str:
    """Changes the retention, chunk size, duplicate policy or labels of a time series.

    Complexity: O(N) in the number of labels
    """
    from .engine import writes

    writes.alter(key, options)
    return OK


@module.command("ts.add", in_place=True, events=["ts.add:dest"])
def add(context: Context, key: WritableKey[TimeSeries], timestamp: bytes, value: bytes, *options: bytes) -> int:
    """Adds a sample to a time series, which is created if necessary.

    Complexity: O(M) amortized, in the number of compaction rules
    """
    is_now = timestamp == b"*"
    time_ms = context.now_ms if is_now else parse_integer(timestamp, INVALID_TIMESTAMP)
    number, stored = _parse_value(value), key.get()
    if options or stored is None or not stored.series.try_append(time_ms, number):
        from .engine import writes

        return writes.add(context, key, time_ms, number, options)
    key.set(stored)
    if is_now:
        context.replicate_as(b"TS.ADD", key.name, b"%d" % time_ms, value)
    return time_ms


@module.command("ts.madd", in_place=True)
def madd(context: Context, samples: list[tuple[WritableKey[TimeSeries], bytes, bytes]]) -> list[int | CommandError]:
    """Adds samples to existing time series. Each succeeds or fails by itself.

    Complexity: O(N * M) amortized, for N samples and M compaction rules
    """
    from .engine import writes

    writer = writes.Writer(context, b"ts.add")

    def add_one(key: WritableKey[TimeSeries], timestamp: bytes, value: bytes) -> int | CommandError:
        try:
            time_ms = context.now_ms if timestamp == b"*" else parse_integer(timestamp, INVALID_TIMESTAMP)
            number = _parse_value(value)
            return writer.write(require_value(key), (b"TS.ADD", key.name, b"%d" % time_ms, value), time_ms, number)
        except CommandError as error:
            return CommandError(error.message, error.code)  # The original's traceback would form a reference cycle.

    replies = [add_one(*sample) for sample in writer.watch(samples)]
    dropped = writer.flush()
    if not dropped and len(replies) == len(samples):
        return replies
    return [
        replies[at] if at < dropped.get(key.name, len(replies)) else writes.TIMED_OUT
        for at, (key, _, _) in enumerate(samples)
    ]


@module.command("ts.incrby", in_place=True)
def incrby(context: Context, key: WritableKey[TimeSeries], addend: bytes, *options: bytes) -> int:
    """Adds a sample that exceeds the latest one by some amount, or increases the latest one.

    Complexity: O(M) amortized, in the number of compaction rules
    """
    from .engine import writes

    return writes.increment(context, key, b"TS.INCRBY", addend, options)


@module.command("ts.decrby", in_place=True)
def decrby(context: Context, key: WritableKey[TimeSeries], subtrahend: bytes, *options: bytes) -> int:
    """Adds a sample that is below the latest one by some amount, or decreases the latest one.

    Complexity: O(M) amortized, in the number of compaction rules
    """
    from .engine import writes

    return writes.increment(context, key, b"TS.DECRBY", subtrahend, options)


@module.command("ts.del", in_place=True, allow_oom=True)
def delete(context: Context, key: WritableKey[TimeSeries], from_timestamp: bytes, to_timestamp: bytes) -> int:
    """Deletes the samples in a range, and returns their number.

    Complexity: O(N) in the number of chunks
    """
    from .engine import writes

    return writes.delete(context, key, from_timestamp, to_timestamp)


@module.command("ts.createrule", events=["ts.createrule:src", "ts.createrule:dest"], in_place=True, fast=True)
def createrule(
    context: Context,
    source: WritableKey[TimeSeries],
    destination: WritableKey[TimeSeries],
    keyword: Literal["aggregation"],
    aggregator: bytes,
    bucket_duration: bytes,
    align_timestamp: bytes = b"0",
) -> str:
    """Creates a compaction rule.

    Complexity: O(M) in the number of compaction rules
    """
    from .engine import arguments, compaction

    rule = arguments.parse_rule(aggregator, bucket_duration, align_timestamp)
    compaction.create_rule(context, source, destination, rule)
    return OK


@module.command(
    "ts.deleterule", events=["ts.deleterule:src", "ts.deleterule:dest"], in_place=True, allow_oom=True, fast=True
)
def deleterule(context: Context, source: WritableKey[TimeSeries], destination: WritableKey[TimeSeries]) -> str:
    """Deletes a compaction rule.

    Complexity: O(M) in the number of compaction rules
    """
    from .engine import compaction

    compaction.delete_rule(context, source, destination.name)
    return OK


@module.command("ts._link", in_place=True, admin=True)
def link(context: Context, source: WritableKey[TimeSeries], destination: WritableKey[TimeSeries], rules: bytes) -> str:
    """An internal command that replicates TS.CREATERULE.

    Complexity: O(M) in the number of compaction rules
    """
    from .engine import compaction

    compaction.link(context, source, destination, rules)
    return OK


@module.command("ts._apply", in_place=True, admin=True)
def apply(context: Context, key: WritableKey[TimeSeries], event: bytes, *effect: bytes) -> str:
    """An internal command that replicates late samples, or a change to one side of a compaction rule.

    Complexity: That of the original command
    """
    from .engine import compaction

    compaction.apply(context, key.name, require_value(key).series, event, *effect)
    return OK


@module.command("ts.get", in_place=True, fast=True)
def get(context: Context, key: Key[TimeSeries], *, latest: bool = False) -> Any:
    """Returns the latest sample.

    Complexity: O(1), or with LATEST O(N) in the samples of the open bucket
    """
    from .engine import reads

    return reads.get(context, key, latest=latest)


@module.command("ts.info", in_place=True, fast=True)
def info(context: Context, key: Key[TimeSeries], *, debug: bool = False) -> Any:
    """Returns the settings and statistics of a time series.

    Complexity: O(N) in the number of chunks
    """
    from .engine import reads

    return reads.describe(context, key, debug=debug)


@module.command("ts.range", in_place=True)
async def range_(
    context: Context, key: Key[TimeSeries], from_timestamp: bytes, to_timestamp: bytes, *options: bytes
) -> Any:
    """Returns or aggregates the samples in a range.

    Complexity: O(N) in the samples of the range
    """
    from .engine import reads

    return await reads.read_range(context, key, (from_timestamp, to_timestamp, *options), reverse=False)


@module.command("ts.revrange", in_place=True)
async def revrange(
    context: Context, key: Key[TimeSeries], from_timestamp: bytes, to_timestamp: bytes, *options: bytes
) -> Any:
    """Returns or aggregates the samples in a range, the latest first.

    Complexity: O(N) in the samples of the range
    """
    from .engine import reads

    return await reads.read_range(context, key, (from_timestamp, to_timestamp, *options), reverse=True)


@module.shard_function()
def select_on_shard(context: Context, request: tuple[bytes, str, list[bytes]]) -> list[Any]:
    from .engine import arguments

    query_id, command, args = request
    return INDEX.get(context).select(context, query_id, arguments.parse_selection(command, args))


async def _select(context: Context, command: str, args: list[bytes]) -> Any:
    from .engine import arguments, selection, slices

    request = arguments.parse_selection(command, args)
    answers = await context.fan_out(select_on_shard, (create_random().randbytes(16), command, args))
    return await slices.run_in_slices(context, selection.Merger(context, request).merge(answers))


@module.command("ts.queryindex")
async def queryindex(context: Context, filters: list[bytes]) -> Any:
    """Returns the keys of the time series in the whole cluster whose labels match.

    Complexity: O(N) in the series that match the most selective filter
    """
    return await _select(context, "queryindex", filters)


@module.command("ts.mget")
async def mget(context: Context, option: bytes, options: list[bytes]) -> Any:
    """Returns the latest sample of each time series in the whole cluster whose labels match.

    Complexity: O(N) in the series that match the most selective filter
    """
    return await _select(context, "mget", [option, *options])


@module.command("ts.mrange")
async def mrange(context: Context, from_timestamp: bytes, to_timestamp: bytes, options: list[bytes]) -> Any:
    """Returns or aggregates a range of each time series in the whole cluster whose labels match.

    Complexity: O(N) in the samples of the ranges
    """
    return await _select(context, "mrange", [from_timestamp, to_timestamp, *options])


@module.command("ts.mrevrange")
async def mrevrange(context: Context, from_timestamp: bytes, to_timestamp: bytes, options: list[bytes]) -> Any:
    """Returns or aggregates a range of each time series in the whole cluster whose labels match, the latest first.

    Complexity: O(N) in the samples of the ranges
    """
    return await _select(context, "mrevrange", [from_timestamp, to_timestamp, *options])
