"""One index: its documents, and the indexes of its fields."""

import math
from array import array
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from itertools import takewhile
from typing import Any, cast

import numpy as np
from pyredis_cluster.node.modules.api import SLOT_COUNT, CommandError, Database, NativeMemory, decode_text, encode_text
from pyredis_cluster.node.modules.builtin.vectors.column import Column
from pyroaring import BitMap

from ..aggregate.expressions import compile_expression
from ..aggregate.values import Value, to_number
from ..documents import Document, IndexingBudget, format_value, read_document
from ..schema import NUMERIC, Field, Schema
from .fields import FIELD_INDEXES, FieldIndex, TermIndex, TextIndex, VectorFieldIndex, find_top_frequency, flatten
from .storage import store, to_array, to_bitmap


class Index:
    """A document has a small integer ID, which it keeps while it changes and which is reused afterwards.

    Attributes:
        ids: The ID of each key.
        documents: All IDs that the fields may have.
        deleted: Those of deleted documents, which `select_slots` hides until `purge_one` has freed them.
        scores: The score that each document has regardless of the query.
        top_frequencies: The weighted frequency of each document's most frequent word, if there are TEXT fields.
        failures: The reason for each key that is not indexed, or not in all of its fields, from the oldest.
        unbuilt: The fields that `extend` has added, until `finish_extension`.
    """

    def __init__(self, database: Database, schema: Schema) -> None:
        self.ids: dict[bytes, int] = {}
        self.documents = BitMap()
        self.deleted = BitMap()
        self.scores = Column(np.float64)
        self.top_frequencies = Column(np.float64)
        self.failures: dict[bytes, str] = {}
        self.fields: dict[bytes, FieldIndex] = {}
        self.unbuilt: list[bytes] = []
        self._database = database
        self._filter = None if schema.filter is None else compile_expression(schema.filter)
        self._keys: list[bytes] = []
        self._free_ids = array("I")
        self._slots = Column(np.uint16)
        self._slot_sizes: Counter[int] = Counter()
        self._used_slots = 0
        self._memory = NativeMemory()
        self._adopt(schema)

    def can_extend(self, schema: Schema) -> bool:
        """Return whether the fields that a schema adds leave the meaning of the FILTER as it is."""
        return self._filter is None or (schema.fields.keys() - self.fields).isdisjoint(self._filter.properties)

    def extend(self, schema: Schema) -> None:
        """Adopt a schema that adds fields. They are empty in each document until its next `update`."""
        self.unbuilt += [name for name in schema.fields if name not in self.fields]
        self._adopt(schema)

    def finish_extension(self) -> None:
        """Treat all fields as built."""
        self.unbuilt = []

    def _adopt(self, schema: Schema) -> None:
        self.schema = schema
        for name, field in schema.fields.items():
            if name not in self.fields:
                self.fields[name] = FIELD_INDEXES[field.type](schema, field)
                if self._keys:
                    self.fields[name].set(self.id_count - 1, ())  # This gives its arrays a row for each ID.
        self.top_frequencies.reserve(self.id_count)
        self.texts = [self.get_field(name, TextIndex) for name in schema.text_fields]
        self.vectors = [each.vectors for each in self.fields.values() if isinstance(each, VectorFieldIndex)]

    @property
    def id_count(self) -> int:
        """The number of IDs, including the free ones."""
        return len(self._keys)

    @property
    def table_bytes(self) -> int:
        """The size of the arrays that have a row for each ID."""
        return self.scores.array.nbytes + self.top_frequencies.array.nbytes + self._slots.array.nbytes

    def get_field[F: FieldIndex](self, name: bytes, kind: Callable[..., F]) -> F:
        """Return the index of a field, which must be of the class `kind`."""
        field = self.fields[name]
        assert isinstance(kind, type) and isinstance(field, kind)
        return cast(F, field)

    def find_keys(self, ids: Iterable[int]) -> list[bytes]:
        keys = self._keys
        return [keys[doc_id] for doc_id in ids]

    def read(self, key: bytes) -> Document:
        """Return a document of an index that is up to date."""
        document = read_document(self._database, self.schema, key)
        assert document is not None
        return document

    def select_slots(self, slots: int) -> BitMap:
        """Return the documents in a bitmap of slots. If those are all, the result is `documents` itself."""
        documents = self.documents - self.deleted if self.deleted else self.documents
        if self._used_slots & slots == self._used_slots:
            return documents
        packed = np.frombuffer(slots.to_bytes(SLOT_COUNT // 8, "little"), np.uint8)
        ids = to_array(documents)
        return to_bitmap(ids.compress(np.unpackbits(packed, bitorder="little")[self._slots.array[ids]]))

    def select_terms(self, field: TermIndex, terms: Iterable[str], visible: BitMap) -> Iterable[str]:
        """Return those of a field's terms that occur in a result of `select_slots`."""
        return (
            terms
            if visible is self.documents
            else (term for term in terms if field.postings.get(term).intersect(visible))
        )

    def count_words(self, visible: BitMap) -> list[int]:
        """Return the number of words in each TEXT field, for a result of `select_slots`."""
        if visible is self.documents:
            return [text.word_count for text in self.texts]
        ids = to_array(visible)
        return [int(text.lengths.array[ids].sum()) for text in self.texts]

    def select_failures(self, slots: int) -> list[bytes]:
        """Return the keys in a bitmap of slots that have `failures`."""
        return [key for key in self.failures if slots >> self._database.slot_of(key) & 1]

    def update(self, key: bytes, *, only_unbuilt: bool = False) -> None:
        """Index a key as it is now. A new document always gets all fields. Call `finish_updates` afterwards."""
        if not (only_unbuilt := only_unbuilt and key in self.ids):
            self.failures.pop(key, None)
        document = read_document(self._database, self.schema, key)
        try:
            if document is not None and self._passes_filter(key, document, budget := IndexingBudget(document)):
                self._put(key, document, budget, only_unbuilt=only_unbuilt)
                return
        except CommandError as error:
            self.failures[key] = error.message
        if key in self.ids:
            self._remove(key)

    def finish_updates(self) -> None:
        """Account for the memory, and let the vector graphs catch up."""
        self._memory.resize(self.table_bytes + sum([field.native_bytes for field in self.fields.values()]))
        for vectors in self.vectors:
            vectors.start_maintenance(self._start_while_memory_lasts)

    def purge_one(self) -> None:
        """Free a deleted document, which takes about as long as indexing it. Call `finish_updates` afterwards."""
        doc_id = self.deleted.max()
        for each in self.fields.values():
            each.set(doc_id, ())
            each.missing.discard(doc_id)
            each.sort_keys.pop(doc_id, None)
        self.deleted.remove(doc_id)
        self.documents.remove(doc_id)
        self._free_ids.append(doc_id)

    def _start_while_memory_lasts(self, task: Iterator[object]) -> None:
        database = self._database
        if not database.is_out_of_memory():
            database.start_task(takewhile(lambda _: not database.is_out_of_memory(), task))

    def _passes_filter(self, key: bytes, document: Document, budget: IndexingBudget) -> bool:
        if self._filter is None:
            return True
        row: dict[bytes, Value] = {}
        for name in self._filter.properties:
            if (value := key if name == b"__key" else document.load(name)) is not None:
                budget.spend(0 if value is key else len(value))
                field = self.schema.fields.get(name)
                row[name] = to_number(value) if field and field.type == NUMERIC else value
        return self._filter.matches(row)

    def _put(self, key: bytes, document: Document, budget: IndexingBudget, *, only_unbuilt: bool) -> None:
        language, score = document.language, self._read_score(document)
        doc_id = self.ids[key] if key in self.ids else self._allocate(key)
        store(self.scores, doc_id, score)
        for each in self.fields.values():
            field = each.field
            is_built = only_unbuilt and field.name not in self.unbuilt
            try:
                values = [] if budget.is_exceeded else document.find(field.path)
                budget.spend(each.weigh(values))  # Built fields count too, so the result does not depend on history.
                if not is_built:
                    each.set(doc_id, each.parse(values, language))
            except CommandError as error:
                self.failures.setdefault(key, error.message)
                values = []
                each.set(doc_id, ())
            if is_built:
                continue
            if "INDEXMISSING" in field.flags:
                (each.missing.add if all(value is None for value in values) else each.missing.discard)(doc_id)
            if "SORTABLE" in field.flags and field.type != NUMERIC:
                if (sort_key := to_sort_key(field, values)) is None:
                    each.sort_keys.pop(doc_id, None)
                else:
                    each.sort_keys[doc_id] = sort_key
        if self.texts:
            store(self.top_frequencies, doc_id, find_top_frequency(self.texts, doc_id))

    def _read_score(self, document: Document) -> float:
        score = to_number(document.read(self.schema.score_field) or None)
        return score if score is not None and math.isfinite(score) else self.schema.score

    def _allocate(self, key: bytes) -> int:
        if self.deleted:  # Otherwise writers could delete documents faster than they are freed.
            self.purge_one()
        if self._free_ids:
            doc_id = self._free_ids.pop()
            self._keys[doc_id] = key
        else:
            doc_id = len(self._keys)
            self._keys.append(key)
        self.ids[key] = doc_id
        self.documents.add(doc_id)
        slot = self._database.slot_of(key)
        store(self._slots, doc_id, slot)
        if slot not in self._slot_sizes:
            self._used_slots |= 1 << slot
        self._slot_sizes[slot] += 1
        return doc_id

    def _remove(self, key: bytes) -> None:
        doc_id = self.ids.pop(key)
        self.deleted.add(doc_id)
        self._keys[doc_id] = b""
        slot = self._slots.array.item(doc_id)
        self._slot_sizes[slot] -= 1
        if not self._slot_sizes[slot]:
            del self._slot_sizes[slot]
            self._used_slots ^= 1 << slot


def to_sort_key(field: Field, values: list[Any]) -> bytes | None:
    """Return the string by which a document is sorted, given its values for a field that is not NUMERIC."""
    first = format_value(next(iter(flatten(values)), None))
    if first is None or "SORTABLE" not in field.flags or "UNF" in field.flags:
        return first
    return encode_text(field.fold_case(decode_text(first)))
