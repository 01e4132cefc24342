"""The JSON.* commands.

They change documents in place and are replicated as sent, so each checks all its matches before it changes one.
"""

import math
import operator
from collections.abc import Callable
from functools import partial
from typing import Any, Final, Literal

from pyredis_cluster.node.modules.api import (
    OK,
    CommandError,
    Context,
    Key,
    Module,
    Status,
    WritableKey,
    WrongTypeError,
    check_reply_size,
)

from .document import Document, Match, distinct, innermost_first, outermost
from .limits import Budget
from .paths import Path, parse_path
from .values import CONTAINERS, INTEGERS, NUMBERS, TYPE_NAMES, clone, dump, dump_indented, is_identical, measure, parse

module = Module("ReJSON", version=80800)
module.value_type("ReJSON-RL", encoding=3)(Document)
command = partial(module.command, in_place=True, category="json")

ReadKey = Key[Document]
WriteKey = WritableKey[Document]

ROOT: Final = b"."
_WHOLE_DOCUMENT: Final[dict[tuple[bytes, ...], bytes]] = {(): b"%b", (ROOT,): b"%b", (b"$",): b"[%b]"}
"""The replies of JSON.GET that need no parsing, by its paths."""


def _require(document: Document | None) -> Document:
    if document is None:
        raise CommandError("could not perform this operation on a key that doesn't exist")
    return document


def _check_volume(document: Document, matches: list[Match], budget: Budget, *, is_reply: bool) -> None:
    """Count what overlapping matches hold beyond the size of the document."""
    if len(matches) > 1:
        allowance = document.size
        for match in matches:
            allowance -= measure(match.value)
            if allowance < 0:
                budget.spend_bytes(-allowance)
                allowance = 0
                if is_reply:
                    budget.count_reply(len(dump(match.value)))


def _read(document: Document, path: Path, budget: Budget, *, is_reply: bool = True) -> list[Any]:
    """Return the values at a path, for a command that takes time in proportion to their size."""
    matches = path.find(document, budget)
    if len(matches) == 1 or (matches and path.is_legacy):
        return [matches[0].value]
    _check_volume(document, matches, budget, is_reply=is_reply)
    return [match.value for match in matches]


def _inspect(document: Document, path: Path, kind: type | None, function: Callable[[Any], Any]) -> Any:
    """Reply with a function of each match, or with null if its type is not `kind`. A legacy path uses its first."""
    budget = Budget()
    if function is len:  # It takes constant time, so the values need not be measured.
        values = [match.value for match in path.find(document, budget)]
    else:
        values = _read(document, path, budget, is_reply=False)
    if not path.is_legacy:
        return [function(value) if kind in (None, type(value)) else None for value in values]
    if not values:
        if kind is dict:
            return None
        raise path.missing_error()
    if kind is not None and (found := type(values[0])) is not kind:
        raise WrongTypeError(f"wrong type of path value - expected {TYPE_NAMES[kind]} but found {TYPE_NAMES[found]}")
    return function(values[0])


def _inspect_key(key: ReadKey, path_text: bytes, kind: type, function: Callable[[Any], Any]) -> Any:
    path, document = parse_path(path_text), key.get()
    return None if document is None and path.is_legacy else _inspect(_require(document), path, kind, function)


class _Update:
    """A change to each match of a certain type. Creating it changes nothing.

    Attributes:
        targets: The matches of that type. A legacy path must have one.
    """

    def __init__(self, key: WriteKey, path_text: bytes, *kinds: type) -> None:
        self._key = key
        self.path = parse_path(path_text)
        self.document = _require(key.get())
        self.budget = Budget()
        self._matches = distinct(self.path.find(self.document, self.budget))
        self.targets = [match for match in self._matches if type(match.value) in kinds]
        if self.path.is_legacy and not self.targets:
            raise self.path.missing_error(f" or is not of type {TYPE_NAMES[kinds[0]]}")

    def apply(self, change: Callable[[Match], Any]) -> Any:
        """Change each target, which must not fail. Reply with a result for each match, or the last if legacy."""
        results = {match: change(match) for match in innermost_first(self.targets)}
        if results:
            self._key.set(self.document)
        return results[self.targets[-1]] if self.path.is_legacy else [results.get(match) for match in self._matches]

    def replace(self, match: Match, value: Any) -> Any:
        """Store a value at a match, and return it."""
        self.document.put(match.parent, match.key, value)
        return value


# Any value


@command("json.get")
def get(
    key: ReadKey, *path: bytes, indent: bytes = b"", newline: bytes = b"", space: bytes = b"", noescape: bool = False
) -> bytes | None:
    """Returns the values at one or more paths as JSON.

    Complexity: O(N) where N is the size of the values
    """
    document = key.get()
    if document is None:
        return None
    if path in _WHOLE_DOCUMENT and not (indent or newline or space):
        return _WHOLE_DOCUMENT[path] % document.to_bytes()
    budget = Budget()
    value: Any
    if len(path) > 1:
        value = _get_several(document, [*map(parse_path, dict.fromkeys(path))], budget)
    elif (only := parse_path(path[0] if path else ROOT)).is_legacy:
        value = _first(only, only.find(document, budget))
    elif only.steps is None:
        value = _read(document, only, budget)
    else:
        value = only.read_static(document)
    if indent or newline or space:
        return dump_indented(value, indent, newline, space, budget)
    return dump(value).encode()


def _first(path: Path, matches: list[Match]) -> Any:
    if not matches:
        raise path.missing_error()
    return matches[0].value


def _get_several(document: Document, paths: list[Path], budget: Budget) -> dict[str, Any]:
    found = {path: path.find(document, budget) for path in paths}
    _check_volume(document, [match for matches in found.values() for match in matches], budget, is_reply=True)
    if all(path.is_legacy for path in paths):
        return {path.text: _first(path, matches) for path, matches in found.items()}
    return {path.text: [match.value for match in matches] for path, matches in found.items()}


@command("json.mget")
def mget(key: list[ReadKey], path: bytes) -> list[str | None]:
    """Returns the values at a path in several documents.

    Complexity: O(N) where N is the size of the values
    """
    parsed, budget = parse_path(path), Budget()
    seen: set[bytes] = set()
    reply_bytes = 0

    def get_one(each: ReadKey) -> str | None:
        nonlocal reply_bytes
        try:
            document = each.get()
        except WrongTypeError:
            return None
        if document is None:
            return None
        values = _read(document, parsed, budget)
        if parsed.is_legacy and not values:
            return None
        text = dump(values[0] if parsed.is_legacy else values)
        check_reply_size(reply_bytes := reply_bytes + len(text))
        if each.name in seen:
            budget.spend_bytes(max(measure(values), len(text)))
        seen.add(each.name)
        return text

    return [*map(get_one, key)]


def _new_document(path: Path) -> Document:
    if path.steps != ():
        raise CommandError("new objects must be created at the root")
    return Document(None)


@command("json.set")
def set_(
    context: Context,
    key: WriteKey,
    path: bytes,
    value: bytes,
    *,
    condition: Literal["NX", "XX"] | None = None,
    fpha: bytes | None = None,
) -> Status | None:
    """Replaces the values at a path, or adds a member to an object.

    Complexity: O(M+N) where M is the size of the old values and N that of the new ones
    """
    parsed, new, document, budget = parse_path(path), parse(value), key.get(), Budget()
    if fpha is not None:
        from .floats import round_arrays

        new = parse(round_arrays(value, fpha))
    if document is None:
        document = _new_document(parsed)
        matches = [] if condition == "XX" else parsed.find(document, budget)
    elif matches := parsed.find(document, budget):
        matches = [] if condition == "NX" else outermost(matches)
    elif condition != "XX":
        matches = parsed.find_vacancy(document)
    if not matches:
        return None
    document.assign(context, matches, new, budget)
    if parsed.steps == ():
        document.pack()
    key.set(document)
    return OK


@command("json.mset")
def mset(context: Context, triplet: list[tuple[WriteKey, bytes, bytes]]) -> Status:
    """Sets values in one or more documents, either all or none. Each triplet is a key, a path and a value.

    Complexity: O(M+N) where M is the size of the old values and N that of the new ones
    """
    budget = Budget()
    documents: dict[bytes, tuple[WriteKey, Document]] = {}
    replaced: list[tuple[Document, Match]] = []
    try:
        for key, path_text, value in triplet:
            path = parse_path(path_text)
            if key.name not in documents:
                documents[key.name] = key, key.get() or _new_document(path)
            document = documents[key.name][1]
            matches = outermost(path.find(document, budget)) or path.find_vacancy(document)
            if not matches:
                raise path.missing_error()
            document.assign(context, matches, parse(value), budget)
            replaced += [(document, match) for match in matches]
    except Exception:
        # A path may depend on an earlier triplet, so it cannot be checked in advance.
        for document, match in reversed(replaced):
            document.put(match.parent, match.key, match.value)
        raise
    for key, document in documents.values():
        if key.get() is None:
            document.pack()
        key.set(document)
    return OK


@command("json.merge")
def merge(context: Context, key: WriteKey, path: bytes, value: bytes) -> Status | None:
    """Merges a patch into the values at a path, as in RFC 7396.

    Complexity: O(M+N) where M is the size of the replaced values and N that of the patch
    """
    parsed, patch, budget = parse_path(path), parse(value), Budget()
    document = key.get() or _new_document(parsed)
    matches = distinct(parsed.find(document, budget)) or parsed.find_vacancy(document)
    if not matches:
        return None
    document.check_addition(context, matches, patch, budget)
    for match in innermost_first(matches):
        document.merge(match.parent, match.key, patch)
    key.set(document)
    return OK


@command("json.del", allow_oom=True)
@command("json.forget", allow_oom=True)
def delete(key: WriteKey, path: bytes = ROOT) -> int:
    """Deletes the values at a path. Deleting the root, or all that it holds, deletes the key.

    Complexity: O(N) where N is the size of the values
    """
    parsed, document = parse_path(path), key.get()
    if document is None:
        return 0
    if parsed.steps == ():
        return int(key.delete())
    if matches := outermost(parsed.find(document, Budget())):
        document.remove(matches)
        if document.holder[0]:
            key.set(document)
        else:
            key.delete()
    return len(matches)


@command("json.clear", allow_oom=True)
def clear(key: WriteKey, path: bytes = ROOT) -> int:
    """Empties the objects and arrays at a path, and sets the numbers to 0.

    Complexity: O(N) where N is the size of the values
    """
    document = _require(key.get())
    found = parse_path(path).find(document, Budget())
    matches = outermost([match for match in found if match.value and type(match.value) in CONTAINERS + NUMBERS])
    for match in matches:
        document.put(match.parent, match.key, 0 if type(match.value) in NUMBERS else type(match.value)())
    if matches:
        key.set(document)
    return len(matches)


@command("json.type")
def type_(context: Context, key: ReadKey, path: bytes = ROOT) -> Any:
    """Returns the types of the values at a path.

    Complexity: O(1) for each match
    """
    parsed, document = parse_path(path), key.get()
    reply: Any = None
    if document is not None:
        names = [TYPE_NAMES[type(match.value)] for match in parsed.find(document, Budget())]
        reply = next(iter(names), None) if parsed.is_legacy else names
    return [reply] if context.protocol == 3 else reply


@command("json.resp")
def resp(key: ReadKey, path: bytes = ROOT) -> Any:
    """Returns the values at a path as nested RESP arrays.

    Complexity: O(N) where N is the size of the values
    """
    parsed, document = parse_path(path), key.get()
    return None if document is None else _inspect(document, parsed, None, _to_resp)


def _to_resp(value: Any) -> Any:
    if type(value) is dict:
        return [Status("{"), *(part for name, child in value.items() for part in (name, _to_resp(child)))]
    if type(value) is list:
        return [Status("["), *map(_to_resp, value)]
    return Status(dump(value)) if type(value) is bool else value


@command("json.debug memory")
def debug_memory(key: ReadKey, path: bytes = ROOT) -> Any:
    """Estimates the memory of the values at a path, in bytes.

    Complexity: O(N) where N is the size of the values
    """
    parsed, document = parse_path(path), key.get()
    if document is None:
        return 0 if parsed.is_legacy else []
    return _inspect(document, parsed, None, measure)


@command("json.debug help")
def debug_help() -> list[str]:
    """Lists the subcommands of JSON.DEBUG.

    Complexity: O(1)
    """
    return ["MEMORY <key> [path] - reports memory usage", "HELP                - this message"]


# Booleans and numbers


@command("json.toggle")
def toggle(key: WriteKey, path: bytes = ROOT) -> Any:
    """Negates the booleans at a path.

    Complexity: O(1) for each match
    """
    update = _Update(key, path, bool)
    convert = dump if update.path.is_legacy else int
    return update.apply(lambda match: convert(update.replace(match, not match.value)))


@command("json.numincrby")
def numincrby(context: Context, key: WriteKey, path: bytes, value: bytes) -> Any:
    """Adds to the numbers at a path.

    Complexity: O(1) for each match
    """
    return _calculate(context, _Update(key, path, float, int), operator.add, parse(value))


@command("json.nummultby")
def nummultby(context: Context, key: WriteKey, path: bytes, value: bytes) -> Any:
    """Multiplies the numbers at a path.

    Complexity: O(1) for each match
    """
    return _calculate(context, _Update(key, path, float, int), operator.mul, parse(value))


def _calculate(context: Context, update: _Update, operation: Callable[[Any, Any], Any], operand: Any) -> Any:
    if type(operand) not in NUMBERS:
        raise CommandError("bad input number")
    results = {match: operation(match.value, operand) for match in update.targets}
    for result in results.values():
        if type(result) is int and result not in INTEGERS:
            raise CommandError("numeric overflow")
        if not math.isfinite(result):
            raise CommandError("result is not a number")
    reply = update.apply(lambda match: update.replace(match, results[match]))
    if context.protocol == 2:
        return dump(reply)
    return [reply] if update.path.is_legacy else reply


# Strings


def _count_bytes(text: str) -> int:
    return len(text) if text.isascii() else len(text.encode())


@command("json.strlen")
def strlen(key: ReadKey, path: bytes = ROOT) -> Any:
    """Returns the lengths of the strings at a path, in bytes.

    Complexity: O(1) for each match that is ASCII
    """
    return _inspect_key(key, path, str, _count_bytes)


@command("json.strappend")
def strappend(context: Context, key: WriteKey, path: bytes, value: bytes | None = None) -> Any:
    """Appends to the strings at a path. A single argument is the value, and the path is then the root.

    Complexity: O(N) where N is the length of the new strings
    """
    if value is None:
        path, value = ROOT, path
    update, suffix = _Update(key, path, str), parse(value)
    if type(suffix) is not str:
        raise WrongTypeError(f"wrong type of path value - expected string but found {TYPE_NAMES[type(suffix)]}")
    update.document.check_addition(context, update.targets, suffix, update.budget)
    return update.apply(lambda match: _count_bytes(update.replace(match, match.value + suffix)))


# Objects


@command("json.objlen")
def objlen(key: ReadKey, path: bytes = ROOT) -> Any:
    """Returns the number of members of the objects at a path.

    Complexity: O(1) for each match
    """
    return _inspect_key(key, path, dict, len)


@command("json.objkeys")
def objkeys(key: ReadKey, path: bytes = ROOT) -> Any:
    """Returns the member names of the objects at a path.

    Complexity: O(N) where N is the size of the objects
    """
    return _inspect_key(key, path, dict, list)


# Arrays


@command("json.arrlen")
def arrlen(key: ReadKey, path: bytes = ROOT) -> Any:
    """Returns the lengths of the arrays at a path.

    Complexity: O(1) for each match
    """
    return _inspect_key(key, path, list, len)


@command("json.arrindex")
def arrindex(key: ReadKey, path: bytes, value: bytes, start: int = 0, stop: int = 0) -> Any:
    """Returns the first index of a value in the arrays at a path, or -1. A stop of 0 is the end.

    Complexity: O(N) where N is the size of the arrays
    """
    wanted = parse(value)

    def find(array: list[Any]) -> int:
        indexes = range(len(array))[start : stop or None]
        return next((index for index in indexes if is_identical(array[index], wanted)), -1)

    return _inspect(_require(key.get()), parse_path(path), list, find)


@command("json.arrappend")
def arrappend(context: Context, key: WriteKey, path: bytes, value: list[bytes]) -> Any:
    """Appends values to the arrays at a path.

    Complexity: O(N) for each match, where N is the size of the values
    """
    return _insert(context, _Update(key, path, list), None, value)


@command("json.arrinsert")
def arrinsert(context: Context, key: WriteKey, path: bytes, index: int, value: list[bytes]) -> Any:
    """Inserts values before an index of the arrays at a path.

    Complexity: O(N) where N is the length of the arrays
    """
    update = _Update(key, path, list)
    if any(abs(index) > len(match.value) for match in update.targets):
        raise CommandError("index out of bounds")
    return _insert(context, update, index, value)


def _insert(context: Context, update: _Update, index: int | None, texts: list[bytes]) -> Any:
    elements = [*map(parse, texts)]
    update.document.check_addition(context, update.targets, elements, update.budget)

    def insert(match: Match) -> int:
        at = len(match.value) if index is None else index
        update.document.replace_range(match.value, at, at, clone(elements))
        return len(match.value)

    return update.apply(insert)


@command("json.arrpop", allow_oom=True)
def arrpop(key: WriteKey, path: bytes = ROOT, index: int = -1) -> Any:
    """Removes and returns an element of the arrays at a path. An index out of range means the nearest end.

    Complexity: O(N) where N is the number of elements after the index
    """
    update = _Update(key, path, list)

    def pop(match: Match) -> str | None:
        array = match.value
        if not array:
            return None
        at = max(-len(array), min(index, len(array) - 1)) % len(array)
        text = dump(array[at])
        update.document.replace_range(array, at, at + 1, [])
        return text

    return update.apply(pop)


@command("json.arrtrim", allow_oom=True)
def arrtrim(key: WriteKey, path: bytes, start: int, stop: int) -> Any:
    """Trims the arrays at a path to an inclusive range.

    Complexity: O(N) where N is the size of the arrays
    """
    update = _Update(key, path, list)

    def trim(match: Match) -> int:
        array = match.value
        kept = range(len(array))[start : stop + 1 or None]
        update.document.replace_range(array, kept.stop, len(array), [])
        update.document.replace_range(array, 0, kept.start, [])
        return len(array)

    return update.apply(trim)
