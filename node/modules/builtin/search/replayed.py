"""The forms in which Redis logs and replicates changes to indexes. Clients cannot send them.

Redis makes its changes conditional, because a replica may have them already. Its shards also prefix names with `_`.
"""

from collections.abc import Callable
from typing import Any

from pyredis_cluster.node.modules.api import OK, Context, Status

from . import commands
from .arguments import Arguments
from .base import module


def _replayed[F: Callable[..., Any]](name: str) -> Callable[[F], F]:
    def register(function: F) -> F:
        for spelling in name, "_" + name:
            module.command(spelling, write=True, replay_only=True)(function)
        return function

    return register


@_replayed("ft._createifnx")
async def create_index_if_absent(context: Context, index: bytes, definition: list[bytes]) -> Status:
    """Creates an index unless it exists."""
    return OK if _has_index(context, index) else await commands.create_index(context, index, definition)


@_replayed("ft._alterifnx")
async def alter_index_if_absent(context: Context, index: bytes, change: list[bytes]) -> Status:
    """Adds attributes to an index unless it has the first of them."""
    from . import catalog

    args = Arguments(change)
    args.accept("SKIPINITIALSCAN")
    if args.accept("SCHEMA") and args.accept("ADD"):
        path = args.take("ADD")
        if (args.take("AS") if args.accept("AS") else path) in catalog.resolve(context, index).fields:
            return OK
    return await commands.alter_index(context, index, change)


@_replayed("ft._dropindexifx")
async def drop_index_if_present(context: Context, index: bytes, option: bytes = b"") -> Status:
    """Deletes an index if it exists and, with DD, its documents."""
    dd = b"DD" if option.upper() == b"DD" else b""
    return await commands.drop_index(context, index, dd) if _has_index(context, index) else OK


@_replayed("ft._dropifx")
async def drop_with_documents_if_present(context: Context, index: bytes, option: bytes = b"") -> Status:
    """Deletes an index if it exists and, without KEEPDOCS or _FORCEKEEPDOCS, its documents."""
    return await drop_index_if_present(context, index, b"" if option.upper().endswith(b"KEEPDOCS") else b"DD")


@_replayed("ft._aliasaddifnx")
async def add_alias_if_absent(context: Context, alias: bytes, index: bytes) -> Status:
    """Adds an alias unless it exists."""
    from . import catalog

    return OK if catalog.ALIAS + alias in context.metadata else await commands.add_alias(context, alias, index)


@_replayed("ft._aliasdelifx")
async def delete_alias_if_present(context: Context, alias: bytes) -> Status:
    """Deletes an alias if it exists."""
    from . import catalog

    return await commands.delete_alias(context, alias) if catalog.ALIAS + alias in context.metadata else OK


def _has_index(context: Context, name: bytes) -> bool:
    from . import catalog

    return catalog.INDEX + name in context.metadata or catalog.ALIAS + name in context.metadata


# These are logged as the shard has received them.
module.command("_ft.aliasupdate", write=True, replay_only=True)(commands.update_alias)
module.command("_ft.synupdate", write=True, replay_only=True)(commands.update_synonyms)
