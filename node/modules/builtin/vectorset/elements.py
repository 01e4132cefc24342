"""The contents of a vector set, and its similarity search."""

import itertools
from array import array
from collections.abc import Iterator
from typing import Final

import numpy as np
from pyredis_cluster.node.modules.api import CommandError, monotonic
from sortedcontainers import SortedDict

from .._extras import require
from ..vectors import Array, HnswOptions, Matches, VectorIndex
from .arguments import Addition, Layout, SearchOptions, dimension_error
from .quantization import Embedding, decode, encode, encode_query, project, space_of

PAYLOAD_MAX_BYTES = 500 << 20
"""The DUMP payload of the largest set still fits in one argument of RESTORE."""
FILTER_TIMEOUT_SECONDS = 5

_PAYLOAD_BYTES_PER_ELEMENT: Final = 16
_SET_OVERHEAD_BYTES: Final = 3000
_ELEMENT_OVERHEAD_BYTES: Final = 140

_uids: Final = itertools.count()

Ranking = list[tuple[float, bytes]]
"""Cosine distances and names, in ascending order."""


class Elements:
    """Named vectors with optional attributes.

    Attributes:
        ids: The ID of each name in `index`. IDs differ between nodes.
        magnitudes: The `norm` and the `peak` for each ID.
        uid: Identifies the set within this process.
    """

    def __init__(self, layout: Layout) -> None:
        self.layout = layout
        self.index = VectorIndex(space_of(layout), HnswOptions(layout.m))
        self.ids: SortedDict[bytes, int] = SortedDict()
        self.magnitudes = array("f")
        self.attributes: dict[bytes, bytes] = {}
        self.uid = next(_uids)
        self.addition_count = 0
        self._names: list[bytes] = []
        self._free_ids = array("I")
        self._string_bytes = 0

    def load(self, names: list[bytes], attributes: list[bytes], codes: Array, magnitudes: Array) -> None:
        """Fill an empty set. Each argument has one row per element."""
        self._names = names
        self.ids.update(zip(names, itertools.count()))
        self.attributes = {name: each for name, each in zip(names, attributes, strict=True) if each}
        self.magnitudes.frombytes(magnitudes.astype(np.float32).tobytes())
        self.index.load(codes)
        self.addition_count = len(names)
        self._string_bytes = sum(map(len, names)) + sum(map(len, attributes))

    @property
    def size_bytes(self) -> int:
        overhead = _SET_OVERHEAD_BYTES + (len(self.ids) + len(self.attributes) // 2) * _ELEMENT_OVERHEAD_BYTES
        return overhead + self._string_bytes + self.index.size_bytes

    def add(self, addition: Addition) -> bool:
        """Add or replace an element, and return whether it is new. Raise CommandError before any change."""
        addition.check_layout(self.layout)
        name, vector = addition.name, np.frombuffer(addition.vector, "<f4")
        if addition.reduced_dimension:
            vector = project(vector, addition.reduced_dimension)
        code, norm, peak = encode(vector, self.layout.quantization)
        is_new = name not in self.ids
        if is_new:
            self._check_size(len(self.ids) + 1, len(name) + len(addition.attributes or b""))
            self._assign_id(name)
        if addition.attributes is not None:
            self.set_attributes(name, addition.attributes)
        element_id = self.ids[name]
        self.magnitudes[2 * element_id : 2 * element_id + 2] = array("f", (norm, peak))
        self.index.hnsw = HnswOptions(addition.m, addition.ef)
        self.index.add(element_id, code)
        self.addition_count += 1
        return is_new

    def _assign_id(self, name: bytes) -> None:
        element_id = self.ids[name] = self._free_ids.pop() if self._free_ids else len(self._names)
        self._names[element_id : element_id + 1] = [name]
        self._string_bytes += len(name)

    def _check_size(self, count: int, added_string_bytes: int) -> None:
        fixed_bytes = count * (self.index.space.vector_bytes + _PAYLOAD_BYTES_PER_ELEMENT)
        if fixed_bytes + self._string_bytes + added_string_bytes > PAYLOAD_MAX_BYTES:
            raise CommandError(f"the vector set would exceed {PAYLOAD_MAX_BYTES >> 20} MB: use several keys")

    def set_attributes(self, name: bytes, attributes: bytes) -> None:
        """Replace the attributes of an element that exists. An empty string removes them."""
        added_bytes = len(attributes) - len(self.attributes.get(name, b""))
        if added_bytes > 0:
            self._check_size(len(self.ids), added_bytes)
        self._string_bytes += added_bytes
        if attributes:
            self.attributes[name] = attributes
        else:
            self.attributes.pop(name, None)

    def remove(self, name: bytes) -> None:
        self.set_attributes(name, b"")
        element_id = self.ids.pop(name)
        self.index.remove(element_id)
        self._names[element_id] = b""
        self._free_ids.append(element_id)
        self._string_bytes -= len(name)

    def embedding_of(self, name: bytes) -> Embedding:
        element_id = self.ids[name]
        return Embedding(self.index.get(element_id), *self.magnitudes[2 * element_id : 2 * element_id + 2])

    def numbers_of(self, name: bytes) -> list[float]:
        return decode(self.embedding_of(name), self.layout)

    def links_of(self, name: bytes) -> list[Ranking]:
        """Return an element's neighbors in each layer. One that is in no graph has one layer of its `m` closest."""
        if (layers := self.index.links(self.ids[name])) is not None:
            return [*map(self._rank, layers)]
        closest = self._find_closest(self.embedding_of(name).code, self.layout.m + 1, SearchOptions())
        return [[each for each in closest if each[1] != name][: self.layout.m]]

    def to_query(self, blob: bytes) -> Array:
        """Convert a vector for `search`, or raise CommandError. It may have been reduced already."""
        vector, layout = np.frombuffer(blob, "<f4"), self.layout
        if len(vector) == layout.input_dimension:
            vector = project(vector, layout.dimension)
        elif len(vector) != layout.dimension:
            raise dimension_error(len(vector), layout)
        return encode_query(vector, layout.quantization)

    def search(self, query: Array, options: SearchOptions) -> Ranking:
        if options.filter is None:
            return self._find_closest(query, options.count, options)
        require("lark")
        from .filters import compile_filter

        condition = compile_filter(options.filter)
        deadline = monotonic() + FILTER_TIMEOUT_SECONDS
        found = []
        for distance, name in self._find_candidates(query, options):
            if name in self.attributes and condition.matches(self.attributes[name]):
                found.append((distance, name))
                if len(found) == options.count:
                    break
            if monotonic() > deadline:
                raise CommandError(f"FILTER took more than {FILTER_TIMEOUT_SECONDS} seconds: limit it with FILTER-EF")
        return sorted(found)

    def _find_candidates(self, query: Array, options: SearchOptions) -> Iterator[tuple[float, bytes]]:
        """Yield the elements that a filter may examine, from ever wider searches."""
        limit = len(self.ids) if options.is_exact or not options.filter_ef else max(options.filter_ef, options.count)
        count = min(8 * options.count, limit)
        seen: set[bytes] = set()
        while True:
            ranking = self._find_closest(query, count, options)
            yield from (each for each in ranking if each[1] not in seen)
            if len(ranking) < count or count == limit:
                return
            seen.update(name for _, name in ranking)
            count = min(4 * count, limit)

    def _find_closest(self, query: Array, count: int, options: SearchOptions) -> Ranking:
        ranking = self._rank(self.index.nearest(query, count, ef=options.ef, exact=options.is_exact))[:count]
        return ranking if options.epsilon >= 1 else [each for each in ranking if each[0] <= 2 * options.epsilon]

    def _rank(self, matches: Matches) -> Ranking:
        return sorted(zip(matches.distances.tolist(), map(self._names.__getitem__, matches.ids.tolist()), strict=True))
