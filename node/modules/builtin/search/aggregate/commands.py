"""The commands of aggregations. Each imports its implementation when it first runs."""

from typing import TYPE_CHECKING, Any, Final

from pyredis_cluster.node.modules.api import OK, CommandError, Context, Database, Status

from ..base import module

if TYPE_CHECKING:
    from .cursors import Cursors


def _create_cursors(database: Database) -> Cursors:
    from .cursors import Cursors

    return Cursors(database)


CURSORS: Final = module.observer(_create_cursors)


@module.command("ft.aggregate")
async def aggregate(context: Context, index: bytes, query: bytes, *options: bytes) -> Any:
    """Groups, sorts and transforms the documents that match a query."""
    from . import aggregation

    return await aggregation.aggregate(context, index, query, options)


@module.command("ft.hybrid")
async def search_hybrid(context: Context, index: bytes, options: list[bytes]) -> Any:
    """Combines the results of a text query and a vector query."""
    from . import hybrid

    return await hybrid.search(context, index, options)


@module.shard_function()
def summarize_matches(context: Context, request: list[Any]) -> tuple[int, list[Any]]:
    from . import loading

    return loading.summarize_matches(context, loading.Request(*request))


@module.shard_function()
def store_cursor(context: Context, request: list[Any]) -> int:
    return CURSORS.get(context).add(context, *request)


@module.command("ft.cursor read")
async def read_cursor(context: Context, index: bytes, cursor_id: int, *, count: int = 0) -> Any:
    """Returns the next rows of an aggregation."""
    from .. import catalog
    from . import aggregation, cursors

    if count < 0:
        raise CommandError(f"Bad value for COUNT: `{count}`")
    catalog.resolve(context, index)  # This node's rules apply too.
    slot = cursors.find_slot(cursor_id)
    [(rows, total, next_id)] = await context.fan_out(take_rows, (index, cursor_id, count), slot=slot)
    return aggregation.format_reply(rows, total, context.protocol), next_id


@module.shard_function(repeatable=False)
def take_rows(context: Context, request: tuple[bytes, int, int]) -> tuple[list[Any], int, int]:
    return CURSORS.get(context).read(context, *request)


@module.command("ft.cursor del")
async def delete_cursor(context: Context, index: bytes, cursor_id: int) -> Status:
    """Deletes the cursor of an aggregation."""
    from . import cursors

    await context.fan_out(drop_cursor, (index, cursor_id), slot=cursors.find_slot(cursor_id))
    return OK


@module.shard_function(repeatable=False)
def drop_cursor(context: Context, request: tuple[bytes, int]) -> None:
    CURSORS.get(context).delete(context, *request)
