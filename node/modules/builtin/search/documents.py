"""Reading the fields of hashes and JSON documents."""

from abc import ABC, abstractmethod
from typing import Any, Final

from pyredis_cluster.node.modules.api import CommandError, Database, decode_text
from pyredis_cluster.node.modules.builtin.json.document import Document as JsonValue
from pyredis_cluster.node.modules.builtin.json.limits import Budget
from pyredis_cluster.node.modules.builtin.json.paths import parse_path
from pyredis_cluster.node.modules.builtin.json.values import dump, measure

from .analysis import LANGUAGES
from .arguments import format_number
from .schema import Schema

_PATH_STEPS_MIN: Final = 20_000
"""A path runs for many documents, so its work may otherwise grow only with the size of each."""

VALUE_OVERHEAD_BYTES: Final = 32
_INDEXED_MIN_BYTES: Final = 8 << 10
_INDEXED_FACTOR: Final = 8


class IndexingBudget:
    """What one index may read from one document, where any number of attributes can name the same value."""

    __slots__ = ("_document", "_limit_bytes", "_used_bytes")

    def __init__(self, document: Document) -> None:
        self._document = document
        self._limit_bytes = _INDEXED_MIN_BYTES
        self._used_bytes = 0

    @property
    def is_exceeded(self) -> bool:
        return self._used_bytes > self._limit_bytes

    def spend(self, size_bytes: int) -> None:
        """Count values that are about to be indexed. Raise CommandError if they are too many."""
        self._used_bytes += size_bytes
        if self._used_bytes > self._limit_bytes == _INDEXED_MIN_BYTES:  # Most documents need not be measured.
            self._limit_bytes += _INDEXED_FACTOR * self._document.measure()
        if self.is_exceeded:
            raise CommandError(
                f"The attributes read more than {_INDEXED_FACTOR} times the size of the document: "
                "index each value under fewer attributes"
            )


class Document(ABC):
    """A key's value, as an index sees it. It is valid until the next write."""

    __slots__ = ("_schema",)
    _schema: Schema

    @abstractmethod
    def find(self, path: bytes) -> list[Any]:
        """Return the values at a hash field or JSONPath: bytes from a hash, and parsed values from JSON."""

    @abstractmethod
    def load(self, name: bytes, dialect: int = 2) -> bytes | None:
        """Return an attribute, hash field or JSONPath as RETURN and LOAD do. The name has no `@`."""

    @abstractmethod
    def load_all(self, dialect: int = 2) -> dict[bytes, bytes]:
        """Return all fields of a hash, or a JSON document under the name `$`. Do not change the result."""

    @abstractmethod
    def measure(self) -> int:
        """Return the size in bytes. It is the same on every node, however the value is stored."""

    def read(self, path: bytes | None) -> bytes | None:
        """Return the first value at a path as a string."""
        values = () if path is None else self.find(path)
        return format_value(values[0]) if values else None

    @property
    def language(self) -> str:
        """The language in the LANGUAGE_FIELD if that is valid, or else the default of the index."""
        name = self.read(self._schema.language_field)
        return language if name and (language := decode_text(name.lower())) in LANGUAGES else self._schema.language


class _HashDocument(Document):
    __slots__ = ("_fields",)

    def __init__(self, schema: Schema, fields: dict[bytes, bytes]) -> None:
        self._schema = schema
        self._fields = fields

    def find(self, path: bytes) -> list[Any]:
        return [] if (value := self._fields.get(path)) is None else [value]

    def load(self, name: bytes, dialect: int = 2) -> bytes | None:
        field = self._schema.fields.get(name)
        return self._fields.get(field.path if field else name)

    def measure(self) -> int:
        return sum(map(len, self._fields.values())) + VALUE_OVERHEAD_BYTES * len(self._fields)

    def load_all(self, dialect: int = 2) -> dict[bytes, bytes]:
        if (payload := self._schema.payload_field) is None:
            return self._fields
        return {name: value for name, value in self._fields.items() if name != payload}


class _JsonDocument(Document):
    __slots__ = ("_budget", "_value")

    def __init__(self, schema: Schema, value: JsonValue) -> None:
        self._schema = schema
        self._value = value.view()
        self._budget = Budget()

    def find(self, path: bytes) -> list[Any]:
        parsed = parse_path(path)
        if parsed.steps is not None:
            return parsed.read_static(self._value)
        budget = self._budget
        budget.steps_max = min(Budget.steps_max, budget.steps + _PATH_STEPS_MIN + self._value.size // 4)
        values = [match.value for match in parsed.find(self._value, budget)]
        for value in values:  # Overlapping matches can be much larger than the document.
            budget.spend_bytes(measure(value))
        return values

    def load(self, name: bytes, dialect: int = 2) -> bytes | None:
        field = self._schema.fields.get(name)
        if field is None and not name.startswith(b"$"):
            return None
        path = field.path if field else name
        if dialect < 3:
            return self.read(path)
        return dump(values).encode() if (values := self.find(path)) else None

    def measure(self) -> int:
        return self._value.size

    def load_all(self, dialect: int = 2) -> dict[bytes, bytes]:
        text = self._value.to_bytes()
        return {b"$": text if dialect < 3 else b"[%b]" % text}


def format_value(value: Any) -> bytes | None:
    """Return a result of `Document.find` as a string, or None for a JSON null."""
    if value is None or isinstance(value, bytes):
        return value
    if isinstance(value, int):
        return b"%d" % value
    if isinstance(value, float):
        return format_number(value)
    return (value if isinstance(value, str) else dump(value)).encode()


def read_document(database: Database, schema: Schema, key: bytes) -> Document | None:
    """Return a key's value, if it has the type that the index is for."""
    if schema.is_json:
        value = database.read_value(key, JsonValue)
        return None if value is None else _JsonDocument(schema, value)
    fields = database.read_hash(key)
    return _HashDocument(schema, fields) if fields else None
