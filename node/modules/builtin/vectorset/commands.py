"""The V* commands."""

import itertools
from typing import TYPE_CHECKING, Any, Final

from pyredis_cluster.node.modules.api import (
    CommandError,
    Context,
    Key,
    Status,
    WritableKey,
    create_random,
    parse_integer,
)

from .arguments import Quantization, SearchOptions, parse_addition, parse_range, parse_vector
from .value import VectorSet, module

if TYPE_CHECKING:
    from .elements import Elements

__all__ = ["module"]

_REPEATED_COUNT_MAX: Final = 1_000_000


def _read(key: Key[VectorSet]) -> Elements | None:
    value = key.get()
    return None if value is None else value.elements


def _read_if_member(key: Key[VectorSet], name: bytes) -> Elements | None:
    elements = _read(key)
    return elements if elements is not None and name in elements.ids else None


def _to_score(distance: float) -> float:
    return max(0.0, 1 - distance / 2)


@module.command(
    "vadd",
    in_place=True,
    syntax="key [REDUCE dim] <FP32 vector | VALUES count value [value ...]> element [CAS] [NOQUANT | Q8 | BIN] "
    "[EF build-exploration-factor] [SETATTR attributes] [M numlinks]",
)
def vadd(
    context: Context, key: WritableKey[VectorSet], form: bytes, vector: bytes, element: bytes, *options: bytes
) -> bool:
    """Adds an element to a vector set, or replaces its vector.

    Complexity: O(log N)
    """
    addition = parse_addition((form, vector, element, *options))
    value = key.get() or VectorSet.create(addition.layout)
    is_new = value.elements.add(addition)
    key.set(value)
    value.elements.index.start_maintenance(context.start_task)
    return is_new


@module.command("vrem", in_place=True, allow_oom=True)
def vrem(context: Context, key: WritableKey[VectorSet], element: bytes) -> bool:
    """Removes an element from a vector set. Deletes the key if it was the last one.

    Complexity: O(log N)
    """
    value = key.get()
    if value is None or element not in value.elements.ids:
        return False
    if len(value.elements.ids) == 1:
        return key.delete()
    value.elements.remove(element)
    key.set(value)
    value.elements.index.start_maintenance(context.start_task)
    return True


@module.command("vsetattr", in_place=True, fast=True)
def vsetattr(key: WritableKey[VectorSet], element: bytes, json: bytes) -> bool:
    """Replaces the attributes of an element. An empty string removes them.

    Complexity: O(1)
    """
    value = key.get()
    if value is None or element not in value.elements.ids:
        return False
    value.elements.set_attributes(element, json)
    key.set(value)
    return True


@module.command(
    "vsim",
    in_place=True,
    syntax="key <ELE element | FP32 vector | VALUES count value [value ...]> [WITHSCORES] [WITHATTRIBS] [COUNT count] "
    "[EPSILON max-distance] [EF search-exploration-factor] [FILTER expression] [FILTER-EF max-filtering-effort] "
    "[TRUTH] [NOTHREAD]",
)
def vsim(context: Context, key: Key[VectorSet], form: bytes, vector: bytes, *options: bytes) -> Any:
    """Returns the elements that are most similar to a vector or to an element.

    Complexity: O(log N), or O(N) with TRUTH
    """
    if (elements := _read(key)) is None:
        return []
    if form.upper() != b"ELE":
        blob, rest = parse_vector((form, vector, *options))
        query = elements.to_query(blob)
    elif vector in elements.ids:
        query, rest = elements.embedding_of(vector).code, options
    else:
        raise CommandError("element not found in set")
    parsed = SearchOptions.parse([*rest], 0)
    elements.index.start_maintenance(context.start_task)  # A set that was loaded or copied has no graph yet.
    ranking = elements.search(query, parsed)
    if parsed.with_scores and parsed.with_attributes:
        pairs = {name: (_to_score(distance), elements.attributes.get(name)) for distance, name in ranking}
        return pairs if context.protocol == 3 else [part for name, pair in pairs.items() for part in (name, *pair)]
    if parsed.with_attributes:
        return {name: elements.attributes.get(name) for _, name in ranking}
    return _format_ranking(ranking, parsed.with_scores)


def _format_ranking(ranking: list[tuple[float, bytes]], with_scores: bool) -> object:
    return {name: _to_score(distance) for distance, name in ranking} if with_scores else [name for _, name in ranking]


@module.command("vlinks", in_place=True, fast=True)
def vlinks(key: Key[VectorSet], element: bytes, *, withscores: bool = False) -> list[object] | None:
    """Returns the neighbors of an element in each layer of the graph.

    Complexity: O(1) once the element is in the graph
    """
    elements = _read_if_member(key, element)
    return None if elements is None else [_format_ranking(each, withscores) for each in elements.links_of(element)]


def _check_vemb(args: list[bytes]) -> None:
    if any(arg.upper() != b"RAW" for arg in args[3:]):
        raise CommandError("invalid option")


@module.command("vemb", in_place=True, fast=True, precheck=_check_vemb)
def vemb(key: Key[VectorSet], element: bytes, *, raw: bool = False) -> list[Any] | None:
    """Returns the vector of an element, as far as quantization has kept it.

    Complexity: O(1)
    """
    if (elements := _read_if_member(key, element)) is None:
        return None
    if not raw:
        return elements.numbers_of(element)
    code, norm, peak = elements.embedding_of(element)
    quantization = elements.layout.quantization
    return [Status(quantization.label), code.tobytes(), norm, *([peak] if quantization is Quantization.Q8 else [])]


@module.command("vgetattr", in_place=True, fast=True)
def vgetattr(key: Key[VectorSet], element: bytes) -> bytes | None:
    """Returns the attributes of an element.

    Complexity: O(1)
    """
    elements = _read(key)
    return None if elements is None else elements.attributes.get(element)


@module.command("vismember", in_place=True)
def vismember(key: Key[VectorSet], element: bytes) -> bool:
    """Determines whether an element is in a vector set.

    Complexity: O(1)
    """
    return _read_if_member(key, element) is not None


@module.command("vcard", in_place=True, fast=True)
def vcard(key: Key[VectorSet]) -> int:
    """Returns the number of elements in a vector set.

    Complexity: O(1)
    """
    elements = _read(key)
    return 0 if elements is None else len(elements.ids)


@module.command("vdim", in_place=True, fast=True)
def vdim(key: Key[VectorSet]) -> int:
    """Returns the dimension of the vectors in a vector set.

    Complexity: O(1)
    """
    if (elements := _read(key)) is None:
        raise CommandError("key does not exist")
    return elements.layout.dimension


@module.command("vinfo", in_place=True, fast=True)
def vinfo(key: Key[VectorSet]) -> dict[Status, object] | None:
    """Returns information about a vector set.

    Complexity: O(1)
    """
    if (elements := _read(key)) is None:
        return None
    fields = {
        "quant-type": Status(elements.layout.quantization.label),
        "hnsw-m": elements.layout.m,
        "vector-dim": elements.layout.dimension,
        "projection-input-dim": elements.layout.input_dimension,
        "size": len(elements.ids),
        "max-level": elements.index.max_level,
        "attributes-count": len(elements.attributes),
        "vset-uid": elements.uid,
        "hnsw-max-node-uid": elements.addition_count,
        "hnsw-pending": elements.index.pending_count,
    }
    return {Status(name): value for name, value in fields.items()}


@module.command("vrandmember", in_place=True)
def vrandmember(key: Key[VectorSet], count: bytes | None = None) -> bytes | list[bytes] | None:
    """Returns random elements of a vector set. With a negative count, they may repeat.

    Complexity: O(M log N) for M elements
    """
    number = 1 if count is None else parse_integer(count, "COUNT value is not an integer")
    if number == 0 or (elements := _read(key)) is None:
        return None if count is None else []
    names = elements.ids.keys()
    if count is None:
        return create_random().choice(names)
    if number > 0:
        return create_random().sample(names, min(number, len(names)))
    if -number > _REPEATED_COUNT_MAX:
        raise CommandError("value is out of range")
    return create_random().choices([*names] if -number > len(names) else names, k=-number)


@module.command("vrange", in_place=True)
def vrange(key: Key[VectorSet], start: bytes, end: bytes, count: bytes = b"-1") -> list[bytes]:
    """Returns the elements of a vector set in a lexicographical range.

    Complexity: O(log N + M) for M elements
    """
    limit = parse_integer(count, "invalid COUNT value")
    low, high = parse_range(start, end)
    if (elements := _read(key)) is None:
        return []
    names = elements.ids.irange(low.name, high.name, (low.is_inclusive, high.is_inclusive))
    return [*itertools.islice(names, None if limit < 0 else limit)]
