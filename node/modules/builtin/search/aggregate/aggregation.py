"""The coordinator's part of FT.AGGREGATE."""

from collections.abc import Sequence
from typing import Any

from pyredis_cluster.node.modules.api import CommandError, Context

from .. import catalog
from ..arguments import Arguments, unsupported
from ..base import ROWS_MAX
from ..coordinator import format_resp3_reply, prepare
from ..deadline import Deadline
from ..query.plan import Plan
from ..query.request import Query
from . import commands
from .cursors import CursorOptions
from .expressions import MATCHED_TERMS
from .loading import Request
from .pipeline import DEFAULT_LIMIT, SCORE, Pipeline
from .rows import Execution, Row, Select
from .steps import Group, Result, RowStep, Step, pack_step, run_steps
from .values import to_reply


async def aggregate(context: Context, name: bytes, text: bytes, options: Sequence[bytes]) -> Any:
    schema = catalog.resolve(context, name)
    query = Query(schema.name, text)
    pipeline = _parse_options(query, Arguments(options))
    plan = await prepare(context, schema, query, is_scored=SCORE in pipeline.loads.values())
    distances = {name: name for name in plan.distance_names}
    pipeline.loads = distances | pipeline.loads | distances
    pipeline.resolve(schema.fields, query.params)
    result = await run_pipeline(context, query, plan, pipeline)
    rows = format_rows(result.rows)
    if (cursor := pipeline.cursor) is None:
        return format_reply(rows, result.total, context.protocol)
    cursor_id = 0
    if len(rows) >= cursor.page_size:  # As in Redis, only a page that is not full ends a cursor.
        cursor_id = await open_cursor(context, schema.name, rows[cursor.page_size :], result.total, cursor)
    return format_reply(rows[: cursor.page_size], result.total, context.protocol), cursor_id


def _parse_options(query: Query, args: Arguments) -> Pipeline:
    pipeline = Pipeline()
    while args:
        match option := args.take_keyword():
            case "ADDSCORES":
                pipeline.loads[SCORE] = SCORE
            case "WITHCOUNT" | "WITHOUTCOUNT":  # The count is always exact, which satisfies both.
                pass
            case "WITHSCHEMA":
                raise unsupported(option)
            case _ if not (pipeline.parse_option(option, args) or query.parse_option(option, args)):
                raise args.unknown_error()
    selections = pipeline.list_final_selections()
    if selections and pipeline.cursor is None and all(each.stop is None for each in selections):
        pipeline.add_limit(Select(stop=DEFAULT_LIMIT))
    return pipeline


async def run_pipeline(context: Context, query: Query, plan: Plan, pipeline: Pipeline) -> Result:
    """Run a resolved pipeline on a prepared query: the shards up to the first merging step, and this node the rest."""
    steps: list[Step] = [*pipeline.steps]
    inputs = [*pipeline.inputs]
    if plan.knn:  # Most of a shard's nearest neighbors may not be among those of the cluster.
        steps.insert(0, Select([(plan.knn.distance_name, False)], stop=plan.knn.count))
        inputs.append(plan.knn.distance_name)
    merging = ((index, step) for index, step in enumerate(steps) if not isinstance(step, RowStep))
    index, step = next(merging, (len(steps), Select()))
    packed_steps = [*map(pack_step, steps[:index]), pack_step(step)]
    request = Request(query.pack(), pipeline.loads, pipeline.loads_all, inputs, packed_steps)
    counts, summaries = zip(*await context.fan_out(commands.summarize_matches, [*request]), strict=True)
    execution = Execution(query.params, Deadline(query.timeout_ms))
    rows = step.merge(summaries, execution)
    total = len(rows) if plan.knn or isinstance(step, Group) else sum(counts)
    return run_steps(steps[index + 1 :], Result(rows, total), execution)


async def open_cursor(context: Context, index: bytes, rows: list[Any], total: int, options: CursorOptions) -> int:
    """Return the ID of a new cursor over formatted rows."""
    slot = context.local_slot
    [cursor_id] = await context.fan_out(commands.store_cursor, [index, slot, rows, total, options], slot=slot)
    return cursor_id


def format_rows(rows: list[Row]) -> list[dict[bytes, Any]]:
    if len(rows) > ROWS_MAX.value:
        raise CommandError(f"The result has more than {ROWS_MAX.value} rows: add a LIMIT")
    return [{name: to_reply(value) for name, value in row.items() if name != MATCHED_TERMS} for _, row in rows]


def format_reply(rows: list[Any], total: int, protocol: int) -> Any:
    if protocol == 2:
        return [total, *rows]
    results = [{b"extra_attributes": row, b"values": []} for row in rows]
    return format_resp3_reply(results, total)
