"""The commands that define and search indexes. Each imports its implementation when it first runs."""

import importlib
from itertools import islice, takewhile
from typing import Any, Final

from pyredis_cluster.node.modules.api import OK, CommandError, Context, NotReadyError, Status, encode_text

from .._extras import is_preloading
from .arguments import Arguments, unsupported
from .base import INDEXES, RESULTS_MAX, module

_ENGINE: Final = f"{__package__}.index.observer"
_DELETE_BATCH_SIZE: Final = 256
_GROUP_MAX_BYTES: Final = 256


@module.command("ft.create", write=True)
async def create_index(context: Context, index: bytes, definition: list[bytes]) -> Status:
    """Creates an index of hashes or JSON documents."""
    await context.fan_out(load_libraries, None, skips_unserved=True)
    from . import catalog

    if catalog.INDEX + index in context.metadata or catalog.ALIAS + index in context.metadata:
        raise CommandError("Index already exists")
    await catalog.extend_definition(context, index, _without_skipped_scan(context, definition))
    return OK


def _without_skipped_scan(context: Context, args: list[bytes]) -> list[bytes]:
    """Remove SKIPINITIALSCAN from what Redis has logged. An index is derived from all keys, whenever it is created."""
    if context.is_replaying:
        for position, word in enumerate(takewhile(b"SCHEMA".__ne__, map(bytes.upper, args))):
            if word == b"SKIPINITIALSCAN":
                return [*args[:position], *args[position + 1 :]]
    return args


@module.shard_function()
def load_libraries(context: Context, _: None) -> None:
    """Make sure that this shard can build an index."""
    if context.can_wait and is_preloading(_ENGINE):
        raise NotReadyError("The libraries of search are being loaded")
    importlib.import_module(_ENGINE)


@module.command("ft.alter", write=True)
async def alter_index(context: Context, index: bytes, change: list[bytes]) -> Status:
    """Adds attributes to an index, and builds them in the background."""
    from . import catalog

    change = _without_skipped_scan(context, change)
    schema, args = catalog.resolve(context, index), Arguments(change)
    if args.accept("SKIPINITIALSCAN"):
        raise unsupported("SKIPINITIALSCAN")
    if not (args.accept("SCHEMA") and args.accept("ADD")):
        raise CommandError("ALTER must be followed by SCHEMA ADD")
    await catalog.extend_definition(context, schema.name, change[2:])
    return OK


@module.command("ft.dropindex", write=True, allow_oom=True)
async def drop_index(context: Context, index: bytes, dd: bytes = b"") -> Status:
    """Deletes an index and, with DD, its documents."""
    from . import catalog

    schema = catalog.resolve(context, index)
    if dd.upper() not in (b"DD", b""):  # redis-py 5 sends an empty string to keep the documents.
        raise CommandError("Unknown argument: expected DD")
    while dd and any(await context.fan_out(delete_documents, schema.name)):
        await context.pause()
    aliases = [catalog.ALIAS + alias for alias in catalog.list_aliases(context, schema)]
    await context.update_metadata(
        dict.fromkeys([catalog.INDEX + schema.name, catalog.SYNONYMS + schema.name, *aliases])
    )
    return OK


@module.shard_function(write=True)
def delete_documents(context: Context, name: bytes) -> bool:
    """Delete some of an index's documents, and return whether there are more."""
    from . import catalog

    schema = catalog.resolve(context, name)
    catalog.check_access(context, schema, write=True)
    index = INDEXES.get(context)[name].open(schema.fields, can_wait=context.can_wait)
    documents = index.select_slots(context.slots)
    for key in index.find_keys(islice(documents, _DELETE_BATCH_SIZE)):
        context.call("DEL", key)
    return len(documents) > _DELETE_BATCH_SIZE


@module.command("ft._list")
async def list_indexes(context: Context) -> list[bytes]:
    """Returns the names of the indexes that the user may search."""
    if not context.metadata:  # Tools ask this of every node, which must not make it load the libraries.
        return []
    from . import catalog

    entries = catalog.select_entries(context.metadata, catalog.INDEX)
    schemas = [catalog.load_schema(name, data) for name, data in entries.items()]
    return [schema.name for schema in schemas if all(map(context.can_access_prefix, schema.prefixes))]


@module.command("ft.info")
async def describe_index(context: Context, index: bytes) -> dict[str, Any]:
    """Returns an index's definition, size, progress and errors."""
    from . import catalog, info

    schema = catalog.resolve(context, index)
    return info.describe_index(schema, await context.fan_out(measure_index, schema.name), context.protocol)


@module.shard_function()
def measure_index(context: Context, name: bytes) -> dict[str, Any]:
    from . import info

    return info.measure_index(context, name)


@module.command("ft.aliasadd", write=True)
async def add_alias(context: Context, alias: bytes, index: bytes) -> Status:
    """Adds an alias for an index."""
    from . import catalog

    if catalog.ALIAS + alias in context.metadata:
        raise CommandError("Alias already exists")
    return await update_alias(context, alias, index)


@module.command("ft.aliasupdate", write=True)
async def update_alias(context: Context, alias: bytes, index: bytes) -> Status:
    """Adds an alias for an index, or moves it there."""
    from . import catalog

    catalog.resolve(context, index, follows_alias=False)
    if catalog.INDEX + alias in context.metadata:
        raise CommandError("Alias conflicts with an existing index name")
    if catalog.ALIAS + alias in context.metadata:
        catalog.resolve(context, alias)  # The caller also needs access to the index that loses it.
    await context.update_metadata({catalog.ALIAS + alias: index})
    return OK


@module.command("ft.aliasdel", write=True, allow_oom=True)
async def delete_alias(context: Context, alias: bytes) -> Status:
    """Deletes an alias."""
    from . import catalog

    if catalog.ALIAS + alias not in context.metadata:
        raise CommandError("Alias does not exist")
    catalog.resolve(context, alias)
    await context.update_metadata({catalog.ALIAS + alias: None})
    return OK


@module.command("ft.aliaslist")
async def list_aliases(context: Context, index: bytes) -> set[bytes]:
    """Returns the aliases of an index."""
    from . import catalog

    return catalog.list_aliases(context, catalog.resolve(context, index, follows_alias=False))


@module.command("ft.synupdate", write=True)
async def update_synonyms(context: Context, index: bytes, group: bytes, terms: list[bytes]) -> Status:
    """Adds terms to a group of synonyms."""
    from . import analysis, catalog

    schema, terms = catalog.resolve(context, index), _without_skipped_scan(context, terms)
    if terms and terms[0].upper() == b"SKIPINITIALSCAN":
        raise unsupported("SKIPINITIALSCAN")
    if len(group) > _GROUP_MAX_BYTES:  # It is stored with each term.
        raise CommandError(f"The ID of a synonym group is limited to {_GROUP_MAX_BYTES} bytes")
    words = [analysis.fold_word(analysis.decode_word(term), schema.language) for term in terms]
    synonyms = catalog.read_synonyms(context, schema).with_terms(group, words)
    await context.update_metadata({catalog.SYNONYMS + schema.name: synonyms.to_bytes()})
    return OK


@module.command("ft.syndump")
async def dump_synonyms(context: Context, index: bytes) -> dict[str, list[bytes]]:
    """Returns the synonym groups of each term."""
    from . import catalog

    return catalog.read_synonyms(context, catalog.resolve(context, index)).groups


@module.command("ft.tagvals")
async def list_tags(context: Context, index: bytes, field: bytes) -> list[bytes]:
    """Returns the distinct values of a TAG attribute."""
    from . import catalog

    schema, limit = catalog.resolve(context, index), RESULTS_MAX.value
    if field not in schema.fields:
        raise CommandError("No such field")
    if schema.fields[field].type != "TAG":
        raise CommandError("Not a tag field")
    tags = {tag for part in await context.fan_out(find_tags, (schema.name, field, limit + 1)) for tag in part}
    if len(tags) > limit:
        raise CommandError(f"The field has more than {limit} tags")
    return sorted(tags)


@module.shard_function()
def find_tags(context: Context, request: tuple[bytes, bytes, int]) -> list[bytes]:
    from . import catalog
    from .index.fields import TagIndex

    name, field, limit = request
    index = INDEXES.get(context)[catalog.resolve(context, name).name].open([field], can_wait=context.can_wait)
    tags = index.get_field(field, TagIndex)
    return [
        *map(encode_text, islice(index.select_terms(tags, tags.vocabulary, index.select_slots(context.slots)), limit))
    ]


@module.command("ft.search")
async def search(context: Context, index: bytes, query: bytes, *options: bytes) -> Any:
    """Returns the documents that match a query."""
    from . import searching

    return await searching.search(context, index, query, options)


@module.shard_function()
def measure_terms(context: Context, query: list[Any]) -> tuple[Any, list[list[bytes]]]:
    from . import shard

    return shard.measure_terms(context, query)


@module.shard_function()
def find_top_score(context: Context, query: list[Any]) -> float:
    from . import shard

    return shard.find_top_score(context, query)


@module.shard_function()
def find_page(context: Context, request: list[list[Any]]) -> tuple[int, list[list[Any]]]:
    from . import pages

    query, page = request
    return pages.find_page(context, query, pages.Page(*page))


@module.command("ft.explain")
async def explain(context: Context, index: bytes, query: bytes, *options: bytes) -> str:
    """Returns the plan of a query."""
    from . import searching

    return searching.explain(context, index, query, options)


@module.command("ft.explaincli")
async def explain_as_lines(context: Context, index: bytes, query: bytes, *options: bytes) -> list[Status]:
    """Returns the plan of a query as an array of lines."""
    return [*map(Status, (await explain(context, index, query, *options)).split("\n"))]
