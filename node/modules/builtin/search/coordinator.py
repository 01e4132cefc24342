"""The coordinator's preparation of a query, which makes its results independent of the number of shards."""

from collections.abc import Sequence

from pyredis_cluster.node.modules.api import Context

from . import catalog, commands
from .query.parser import parse_query
from .query.plan import Plan
from .query.request import Query
from .schema import Schema
from .statistics import Statistics, check_expansions


async def prepare(context: Context, schema: Schema, query: Query, *, is_scored: bool) -> Plan:
    """Parse a query, and add to it what each shard needs to know about the others.

    Args:
        schema: The result of `catalog.resolve`.
        is_scored: Whether the shards will use `Matches.scores`.

    Raises:
        CommandError: If the query is invalid, or one of its patterns matches too many terms.
    """
    plan = query.plan = parse_query(schema, query, catalog.read_synonyms(context, schema))
    if not context.is_local and (plan.expanding or (is_scored and plan.words)):
        await _gather_statistics(context, query)
        # A term's frequency covers all TEXT fields, and a shard may have the term only outside a pattern's fields.
        if is_scored and any(node.patterns and len(node.fields) < len(schema.text_fields) for node in plan.words):
            await _gather_statistics(context, query)
    if is_scored and query.scorer == "BM25STD.NORM":
        query.top_score = max(await context.fan_out(commands.find_top_score, query.pack())) or 1.0
    return plan


async def _gather_statistics(context: Context, query: Query) -> None:
    parts = await context.fan_out(commands.measure_terms, query.pack())
    for expansions in zip(*(expansions for _, expansions in parts), strict=True):
        check_expansions(len(set().union(*expansions)), query.expansions_max)
    query.statistics = tuple(Statistics.merge([Statistics(*statistics) for statistics, _ in parts]))


def format_resp3_reply(results: Sequence[object], total: int) -> dict[bytes, object]:
    """Return the map in which FT.SEARCH and FT.AGGREGATE send their results."""
    return {b"attributes": [], b"format": b"STRING", b"results": results, b"total_results": total, b"warning": []}
