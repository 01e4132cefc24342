"""The coordinator's part of FT.SEARCH and FT.EXPLAIN: the options, merging the shards' hits, and the reply."""

from collections.abc import Sequence
from itertools import chain
from operator import itemgetter
from typing import Any

from pyredis_cluster.node.modules.api import CommandError, Context, decode_text

from . import catalog, commands
from .arguments import Arguments, format_number, unsupported
from .base import RESULTS_MAX
from .coordinator import format_resp3_reply, prepare
from .highlighting import parse_highlight, parse_summary
from .pages import DISTANCE, FIELDS, KEY, PAYLOAD, SCORE, SORT_VALUE, Hit, Page
from .query.explain import explain_plan
from .query.parser import parse_query
from .query.request import Query
from .schema import Schema


async def search(context: Context, name: bytes, text: bytes, options: Sequence[bytes]) -> Any:
    schema = catalog.resolve(context, name)
    query, page = _parse_options(schema, text, options)
    page.is_final = context.is_local
    plan = await prepare(context, schema, query, is_scored=page.is_scored)
    if page.sort_by is not None and page.sort_by not in schema.fields and page.sort_by not in plan.distance_names:
        raise CommandError(f"Property `{decode_text(page.sort_by)}` not loaded nor in schema")
    parts = await context.fan_out(commands.find_page, [query.pack(), page.pack()])
    if page.is_final:
        [(total, hits)] = parts
    else:
        total, hits = sum(count for count, _ in parts), [hit for _, found in parts for hit in found]
        if plan.knn:
            total = min(total, plan.knn.count)
            hits = sorted(hits, key=itemgetter(DISTANCE, KEY))[:total]
        hits = page.select(hits)
    return _format_reply(total, hits, page, context.protocol)


def explain(context: Context, name: bytes, text: bytes, options: Sequence[bytes]) -> str:
    schema = catalog.resolve(context, name)
    query, _ = _parse_options(schema, text, options)
    return explain_plan(schema, parse_query(schema, query, catalog.read_synonyms(context, schema)))


def _parse_options(schema: Schema, text: bytes, options: Sequence[bytes]) -> tuple[Query, Page]:
    query, page, args = Query(schema.name, text), Page(), Arguments(options)
    while args:
        option = args.take_keyword()
        if option in ("FILTER", "GEOFILTER"):
            query.ranges.append([args.take(option) for _ in range(3 if option == "FILTER" else 5)])
        elif not query.parse_option(option, args):
            _parse_page_option(page, option, args)
    for markup in filter(None, (page.highlight, page.summary)):
        if not schema.flags.isdisjoint(("NOOFFSETS", "NOHL")):
            raise CommandError("Cannot use highlight/summarize because NOOFFSETS or NOHL was specified at index level")
        if schema.is_json and (page.returned is None or query.dialect > 2):
            raise unsupported("HIGHLIGHT or SUMMARIZE of JSON, without RETURN or in DIALECT 3,")
        if unknown := [name for name in markup[0] if name not in schema.fields]:
            raise CommandError(f"Property `{decode_text(unknown[0])}` is not in schema")
    return query, page


def _parse_page_option(page: Page, option: str, args: Arguments) -> None:
    match option:
        case "LIMIT":
            page.offset, page.count = args.take_limit()
            if page.offset + page.count > RESULTS_MAX.value:
                raise CommandError(f"LIMIT exceeds maximum of {RESULTS_MAX.value}")
        case "SORTBY":
            if page.sort_by is not None:
                raise CommandError("Multiple SORTBY steps are not allowed")
            page.sort_by = args.take(option).removeprefix(b"@")
            page.is_descending = not args.accept("ASC") and args.accept("DESC")
        case "RETURN":
            page.returned = (page.returned or {}) | _parse_returned(Arguments(args.take_counted(option)))
            page.has_content &= bool(page.returned)
        case "NOCONTENT":
            page.has_content = False
        case "WITHSCORES":
            page.has_scores = True
        case "WITHPAYLOADS":
            page.has_payloads = True
        case "WITHSORTKEYS":
            page.has_sort_keys = True
        case "HIGHLIGHT":
            page.highlight = tuple(parse_highlight(args))
        case "SUMMARIZE":
            page.summary = tuple(parse_summary(args))
        case "WITHCOUNT" | "WITHOUTCOUNT":  # The count is always exact, which satisfies both.
            pass
        case _:
            raise args.unknown_error()


def _parse_returned(args: Arguments) -> dict[bytes, bytes]:
    returned = {}
    while args:
        source = args.take("RETURN")
        returned[args.take("RETURN path AS name") if args.accept("AS") else source] = source
    return returned


def _format_reply(total: int, hits: list[Hit], page: Page, protocol: int) -> Any:
    columns = {b"id": [hit[KEY] for hit in hits]}
    if page.has_scores:
        columns[b"score"] = [hit[SCORE] for hit in hits]
    if page.has_payloads:
        columns[b"payload"] = [hit[PAYLOAD] for hit in hits]
    if page.has_sort_keys:
        columns[b"sortkey"] = [_format_sort_key(hit[SORT_VALUE]) for hit in hits]
    if page.has_content:
        columns[b"extra_attributes"] = [hit[FIELDS] for hit in hits]
    rows = zip(*columns.values(), strict=True)
    if protocol == 2:
        return [total, *chain.from_iterable(rows)]
    results = [dict(zip(columns, row, strict=True)) | {b"values": ()} for row in rows]
    return format_resp3_reply(results, total)


def _format_sort_key(value: float | bytes | None) -> bytes | None:
    if value is None:
        return None
    return b"$" + value if isinstance(value, bytes) else b"#" + format_number(value)
