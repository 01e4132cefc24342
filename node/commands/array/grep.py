"""ARGREP."""

from dataclasses import dataclass, field
from itertools import islice
from operator import methodcaller
from typing import Final

from ...execution.client import Client
from ...execution.command import command, key
from ...protocol.arguments.glob import Matcher, check_patterns, matcher
from ...protocol.arguments.regex import PATTERN_MAX_BYTES, compile_regex
from ...protocol.errors import CommandError, SyntaxError_
from ...protocol.reply import array
from ...storage.types.array import operations as arrays
from ._common import index_reply, items_reply, parse_index, parse_limit

PREDICATES_MAX: Final = 250


@dataclass
class _Query:
    predicates: list[tuple[bytes, bytes]] = field(default_factory=list)
    needs_all: bool = False
    limit: int | None = None
    with_values: bool = False
    nocase: bool = False


def _parse_query(args: list[bytes]) -> _Query:
    query = _Query()
    remaining = iter(args)
    for word in map(bytes.upper, remaining):
        if word in (b"AND", b"OR"):
            query.needs_all = word == b"AND"
        elif word == b"WITHVALUES":
            query.with_values = True
        elif word == b"NOCASE":
            query.nocase = True
        elif word not in (b"LIMIT", b"EXACT", b"MATCH", b"GLOB", b"RE") or (operand := next(remaining, None)) is None:
            raise SyntaxError_
        elif word == b"LIMIT":
            query.limit = parse_limit(operand)
        elif len(query.predicates) == PREDICATES_MAX:
            raise CommandError(f"too many predicates, maximum is {PREDICATES_MAX}")
        elif word == b"RE" and len(operand) > PATTERN_MAX_BYTES:
            raise CommandError(f"regular expression is too long, maximum is {PATTERN_MAX_BYTES} bytes")
        else:
            query.predicates.append((word, operand))
    if not query.predicates:
        raise SyntaxError_
    return query


def _compile(kind: bytes, operand: bytes, nocase: bool) -> Matcher:
    if kind == b"RE":
        return compile_regex(operand, nocase)
    if kind == b"GLOB":
        return matcher(operand, nocase)
    wanted = operand.lower() if nocase else operand
    test: Matcher = wanted.__eq__ if kind == b"EXACT" else methodcaller("count", wanted)
    return (lambda element: test(element.lower())) if nocase else test


@command("argrep", arity=-6, flags="readonly", keys=key("RO access"), since="8.8.0", group="array")
def argrep(client: Client, args: list[bytes]) -> bytes:
    """ARGREP key start end <EXACT string | MATCH string | GLOB pattern | RE pattern> [<EXACT string | MATCH string | GLOB pattern | RE pattern> ...] [AND | OR] [LIMIT limit] [WITHVALUES] [NOCASE] -> the matching indexes

    Searches a range of an array with one or more predicates. The range may use - and + for the array's ends.
    Complexity: O(M) for M bytes in the range, for each predicate
    """  # noqa: E501
    start, end = [0 if arg == b"-" else None if arg == b"+" else parse_index(arg) for arg in args[2:4]]
    query = _parse_query(args[4:])
    check_patterns(operand for kind, operand in query.predicates if kind == b"GLOB")
    tests = [_compile(kind, operand, query.nocase) for kind, operand in query.predicates]
    value = arrays.lookup_read(client.db, args[1])
    combine = all if query.needs_all else any
    matches = tests[0] if len(tests) == 1 else lambda element: combine(test(element) for test in tests)
    indexes = value.find(
        value.length - 1 if start is None else start, value.length - 1 if end is None else end, matches
    )
    if query.with_values:
        return items_reply(client, [(index, value.get(index) or b"") for index in islice(indexes, query.limit)])
    return array([index_reply(client, index) for index in islice(indexes, query.limit)])
