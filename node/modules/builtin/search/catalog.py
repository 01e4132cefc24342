"""The module's metadata, which is all that is stored and replicated.

| Name | Value |
| --- | --- |
| `index:NAME` | MessagePack: the arguments of FT.CREATE, then those of each FT.ALTER |
| `alias:NAME` | The name of an index |
| `synonyms:NAME` | MessagePack: the groups of each term in an index |

Importing this file loads the `search` extra, or raises a `CommandError` that says what to install. So import it first.
"""

from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import Final

import msgpack
from pyredis_cluster.node.modules.api import CommandError, Context, decode_text

from .._extras import require
from .base import module
from .schema import Schema, parse_schema
from .synonyms import Synonyms

require(*module.requires)

DEFINITION_BYTES_MAX: Final = 1 << 17
INDEXES_PER_KEY_MAX: Final = 32
"""Each index has a budget for a document, so this bounds what one write can cost."""

INDEX: Final = b"index:"
ALIAS: Final = b"alias:"
SYNONYMS: Final = b"synonyms:"

_NO_SYNONYMS: Final = Synonyms({})


@lru_cache(256)
def load_schema(name: bytes, data: bytes) -> Schema:
    """Parse the value of an index's entry, or raise CommandError."""
    from .aggregate.expressions import compile_expression

    schema = parse_schema(name, *msgpack.unpackb(data))
    if schema.filter is not None:
        compile_expression(schema.filter)
    return schema


async def extend_definition(context: Context, name: bytes, args: Sequence[bytes]) -> None:
    """Store the arguments of FT.CREATE for a new index, or those of FT.ALTER for an existing one."""
    previous = context.metadata.get(INDEX + name)
    data = msgpack.packb([*(msgpack.unpackb(previous) if previous else ()), args])
    if len(name) + len(data) > DEFINITION_BYTES_MAX:
        raise CommandError(f"The definition of the index is longer than {DEFINITION_BYTES_MAX} bytes")
    check_access(context, schema := load_schema(name, data))
    if previous is None:
        _check_overlap(context, schema)
    await context.update_metadata({INDEX + name: data})


def _check_overlap(context: Context, added: Schema) -> None:
    """Raise CommandError if a new index would leave a key in too many indexes."""
    if len(entries := select_entries(context.metadata, INDEX)) < INDEXES_PER_KEY_MAX:
        return
    schemas = [added, *(load_schema(name, data) for name, data in entries.items())]
    enclosing: list[tuple[bytes, bytes]] = []  # The indexes that have keys with the current prefix.
    for prefix, name in sorted((prefix, schema.name) for schema in schemas for prefix in schema.prefixes):
        enclosing = [each for each in enclosing if prefix.startswith(each[0])]
        if name not in (names := {each for _, each in enclosing}):
            enclosing.append((prefix, name))
        if len(enclosing) > INDEXES_PER_KEY_MAX and added.name in {name, *names}:
            raise CommandError(f"A key can be in at most {INDEXES_PER_KEY_MAX} indexes: use a more specific PREFIX")


def is_extension(data: bytes, previous: bytes) -> bool:
    """Return whether FT.ALTER leads from one value of an index's entry to another."""
    commands = msgpack.unpackb(previous)
    return bool(msgpack.unpackb(data)[: len(commands)] == commands)


_load_synonyms: Final = lru_cache(16)(Synonyms.from_bytes)


def read_synonyms(context: Context, schema: Schema) -> Synonyms:
    data = context.metadata.get(SYNONYMS + schema.name)
    return _NO_SYNONYMS if data is None else _load_synonyms(data, schema.language)


def check_entry(name: bytes, metadata: Mapping[bytes, bytes]) -> None:
    """Raise an exception unless this node can use an entry."""
    value, index = metadata[name], name.partition(b":")[2]
    if INDEX + index in metadata and ALIAS + index in metadata:  # A restore merges two catalogs.
        raise CommandError(f"`{decode_text(index)}` would be both an index and an alias: delete one of them first")
    if name.startswith(INDEX):
        load_schema(name.removeprefix(INDEX), value)
    elif name.startswith(SYNONYMS):
        _load_synonyms(value, "english")  # Any language shows whether the entry is valid.
    elif not name.startswith(ALIAS):
        raise CommandError(f"Unknown search metadata `{decode_text(name)}`")


def select_entries(metadata: Mapping[bytes, bytes], kind: bytes) -> dict[bytes, bytes]:
    """Return the entries of one kind, sorted, without the prefix of their names."""
    return {name.removeprefix(kind): metadata[name] for name in sorted(metadata) if name.startswith(kind)}


def list_aliases(context: Context, schema: Schema) -> set[bytes]:
    return {alias for alias, target in select_entries(context.metadata, ALIAS).items() if target == schema.name}


def check_access(context: Context, schema: Schema, *, write: bool = False) -> None:
    """Raise CommandError unless the caller may access every key that an index could contain."""
    for prefix in schema.prefixes:
        context.check_prefix(prefix, write=write)


def resolve(context: Context, name: bytes, *, follows_alias: bool = True) -> Schema:
    """Return the index with this name or alias.

    Raises:
        CommandError: If there is none, or the caller may not read all its keys.
    """
    metadata = context.metadata
    target = metadata.get(ALIAS + name, name) if follows_alias else name
    if (data := metadata.get(INDEX + target)) is None:
        # Clients look for either phrase, depending on the version of Redis that they were written for.
        raise CommandError(f"Unknown index name {decode_text(name)}: no such index")
    schema = load_schema(target, data)
    check_access(context, schema)
    return schema
