"""Recreate a source's search indexes from its replies to FT.INFO, which differ between Redis and Valkey."""

import itertools
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from pyredis_cluster.client.protocol.error_texts import UNKNOWN_COMMAND
from pyredis_cluster.node.protocol.quoting import quote

from ..admin.connections import AdminConnection
from ..admin.topology import Member
from ..backup.layout import Servers
from ..backup.records import DatabaseMap
from ..backup.writer import CALL_TIMEOUT_MS
from ..errors import NodeRefused, OperatorError
from .errors import is_transient

Options = dict[bytes, list[bytes]]
"""Keywords of FT.CREATE, and the arguments of each."""

_KEYWORDS = {
    b"KEY_TYPE": b"ON",
    b"PREFIXES": b"PREFIX",
    b"DEFAULT_LANGUAGE": b"LANGUAGE",
    b"DEFAULT_SCORE": b"SCORE",
    b"STOPWORDS_LIST": b"STOPWORDS",
    b"STOP_WORDS": b"STOPWORDS",
    b"NAME": b"ALGORITHM",
    b"DIMENSIONS": b"DIM",
    b"NO_STEM": b"NOSTEM",
    b"WITH_SUFFIX_TRIE": b"WITHSUFFIXTRIE",
}
"""The properties that have another name in FT.CREATE."""

_FLAGS = b"NOSTEM CASESENSITIVE WITHSUFFIXTRIE INDEXEMPTY INDEXMISSING SORTABLE UNF NOINDEX".split()
"""In the order of FT.CREATE. Redis lists those that are set, and Valkey lists each with 0 or 1."""

_INTERNALS = frozenset(b"SIZE CAPACITY BLOCK_SIZE USER_INDEXED_MEMORY INDEXES_ALL".split())
_DEFAULTS = ((b"LANGUAGE", b"english"), (b"SCORE_FIELD", b""), (b"SEPARATOR", b""))

_DEFINITION_COMMANDS = (b"CREATE", b"ALTER", b"DROP", b"ALIAS", b"SYN", b"DICT", b"INTERNAL_UPDATE")


def _search_verb(args: list[bytes]) -> bytes:
    """Return CREATE for FT.CREATE, and likewise for internal forms such as _FT.CREATE and FT._CREATEIFNX."""
    module, _, verb = args[0].upper().partition(b".")
    return verb.lstrip(b"_") if module in (b"FT", b"_FT") else b""


def changes_definitions(args: list[bytes]) -> bool:
    """Return whether a replicated command changes an index."""
    return _search_verb(args).startswith(_DEFINITION_COMMANDS)


def deletes_documents(args: list[bytes]) -> bool:
    """Return whether a command that `changes_definitions` also deletes keys."""
    verb, options = _search_verb(args), [arg.upper() for arg in args[2:]]
    if verb.startswith(b"DROPINDEX"):
        return b"DD" in options
    return verb.startswith(b"DROP") and {b"KEEPDOCS", b"_FORCEKEEPDOCS"}.isdisjoint(options)


class Definition(NamedTuple):
    """An index. Unknown properties are kept, so that the target rejects them."""

    options: Options
    fields: list[Options]

    @classmethod
    def from_info(cls, reply: list[Any]) -> Definition:
        info = dict(zip(reply[::2], reply[1::2], strict=True))
        options = _read_options(info[b"index_definition"])
        for name in (b"language", b"stopwords_list", b"stop_words"):
            options |= _read_options([name, info[name]] if name in info else [])
        # The index must cover the imported keys, whenever it is created.
        options |= {flag: [] for flag in info.get(b"index_options", ()) if flag != b"SKIPINITIALSCAN"}
        return cls(options, [*map(_read_options, info[b"attributes"])])

    def to_command(self, name: bytes) -> list[bytes]:
        fields = [word for field in self.fields for word in _format_field(field)]
        return [b"FT.CREATE", name, *_format_options(self.options), b"SCHEMA", *fields]

    def is_met_by(self, other: Definition) -> bool:
        """Return whether another server's index has the same properties. It may report more about a field."""
        return (
            self.options == other.options
            and len(self.fields) == len(other.fields)
            and all(ours.items() <= theirs.items() for ours, theirs in zip(self.fields, other.fields, strict=True))
        )


def _read_options(reply: list[Any]) -> Options:
    options: Options = {}
    remaining = [b"%d" % each if isinstance(each, int) else each for each in reversed(reply)]
    while remaining:
        name = remaining.pop().upper()
        name = _KEYWORDS.get(name, name)
        if name in _FLAGS or not remaining:
            if remaining[-1:] not in ([b"0"], [b"1"]) or remaining.pop() == b"1":
                options[name] = []
        elif not isinstance(value := remaining.pop(), list):
            if name not in _INTERNALS and (name, value) not in _DEFAULTS:
                options[name] = [value]
        elif name in (b"INDEX", b"ALGORITHM"):
            options |= _read_options(value)
        elif value or name != b"PREFIX":
            options[name] = [b"%d" % len(value), *sorted(value)]
    return options


def _format_options(options: Options) -> list[bytes]:
    return [word for name, values in options.items() for word in (name, *values)]


def _format_field(field: Options) -> list[bytes]:
    options = {name: values for name, values in field.items() if name not in _FLAGS}
    words = [*options.pop(b"IDENTIFIER"), b"AS", *options.pop(b"ATTRIBUTE"), *options.pop(b"TYPE")]
    if words[-1] == b"VECTOR":
        options[b"TYPE"] = options.pop(b"DATA_TYPE")
        words += [*options.pop(b"ALGORITHM"), b"%d" % (2 * len(options))]
    return [*words, *_format_options(options), *(flag for flag in _FLAGS if flag in field)]


class IndexCopier:
    """Creates the indexes that the target lacks, and reports each outcome once. It never drops an index."""

    def __init__(self, source: Servers, target: Servers, databases: DatabaseMap, report: Callable[[str], None]) -> None:
        self._source = source
        self._target = target
        self._databases = databases
        self._report = report
        self._reported: set[str] = set()

    def copy(self) -> None:
        """Raise OperatorError only if it is transient."""
        with self._source.read() as source, self._target.read() as target:
            for message in self._copy_all(source.shards[0], target.shards[0].connection):
                if message not in self._reported:
                    self._reported.add(message)
                    self._report(message)

    def _copy_all(self, source: Member, target: AdminConnection) -> Iterator[str]:
        try:
            indexes = [*_list_indexes(source)]
        except NodeRefused as error:
            if is_transient(error):
                raise
            yield f"any search indexes were NOT recreated, because {error}"
            return
        for database, name in indexes:
            try:
                source.connection.call("SELECT", database)
                target.call("SELECT", self._databases[database])
                outcome = _copy_index(source.connection, target, name)
            except OperatorError as error:
                if is_transient(error):
                    raise
                outcome = f"was NOT recreated: {error.message if isinstance(error, NodeRefused) else error}"
            yield f"db {database}: index {quote(name).decode()} {outcome}"


def _list_indexes(source: Member) -> Iterator[tuple[int, bytes]]:
    has_databases = source.is_pyredis or "valkey_version" in source.info  # Redis indexes only database 0.
    for database in itertools.count():
        if (names := _call_if_known(source.connection, "FT._LIST")) is None:
            return
        yield from ((database, name) for name in sorted(names))
        if not has_databases or isinstance(source.connection.pipeline([("SELECT", database + 1)])[0], Exception):
            return


def _copy_index(source: AdminConnection, target: AdminConnection, name: bytes) -> str:
    try:
        definition = Definition.from_info(source.call("FT.INFO", name))
        command = definition.to_command(name)
    except LookupError, ValueError, TypeError, AttributeError:
        raise OperatorError("the source's FT.INFO does not show its whole definition") from None
    indexes = {*target.call("FT._LIST")}
    if name not in indexes:
        target.call(*command, timeout_ms=CALL_TIMEOUT_MS)
    elif not definition.is_met_by(Definition.from_info(target.call("FT.INFO", name))):
        return f"differs in the cluster, and was kept. The source has: {b' '.join(map(quote, command)).decode()}"
    existing = _read_synonyms(target, name)
    for group, terms in _read_synonyms(source, name).items():
        if not terms <= existing.get(group, set()):
            target.call("FT.SYNUPDATE", name, group, *sorted(terms))
    if (aliases := _call_if_known(source, "FT.ALIASLIST", name)) is None:
        return "was recreated. The source cannot list its aliases, so add any with FT.ALIASADD."
    moves = ""
    for other in indexes - {name} if aliases else ():
        for alias in {*aliases} & {*target.call("FT.ALIASLIST", other)}:
            moves += f". It took the alias {quote(alias).decode()} from {quote(other).decode()}"
    for alias in aliases:
        target.call("FT.ALIASUPDATE", alias, name)
    return f"was recreated{moves}"


def _read_synonyms(connection: AdminConnection, index: bytes) -> dict[bytes, set[bytes]]:
    reply = _call_if_known(connection, "FT.SYNDUMP", index) or []
    groups: dict[bytes, set[bytes]] = {}
    for term, names in zip(reply[::2], reply[1::2], strict=True):
        for name in names:
            groups.setdefault(name, set()).add(term)
    return groups


def _call_if_known(connection: AdminConnection, name: str, *args: bytes) -> Any:
    """Return a command's reply, or None if the server lacks the command."""
    try:
        return connection.call(name, *args)
    except NodeRefused as error:
        if UNKNOWN_COMMAND not in error.message:
            raise
        return None
