"""The serialized form of a series, in MessagePack. Everything that is read may come from a client."""

from collections.abc import Sequence
from itertools import pairwise
from typing import Any

import msgpack

from ..base import TIME_MAX_MS
from .aggregation import AGGREGATORS
from .chunks import Chunk
from .series import CHUNK_SIZES, ENCODINGS, POLICIES, Rule, Series, Settings


def serialize(series: Series) -> bytes:
    chunks = [(chunk.length, chunk.times, chunk.values) for chunk in series.samples.export_chunks()]
    return bytes(msgpack.packb((series.settings, serialize_links(series.source, series.rules), chunks)))


def serialize_links(source: bytes | None, rules: dict[bytes, Rule]) -> bytes:
    return bytes(msgpack.packb((source, rules)))


def deserialize(data: bytes) -> Series:
    """Reverse `serialize`, or raise ValueError."""
    settings, links, columns = _check_fields(msgpack.unpackb(data), list, bytes, list)
    series = Series(_load_settings(settings))
    series.source, series.rules = deserialize_links(links)
    chunks = [Chunk.load(*_check_fields(each, int, bytes, bytes)) for each in columns]
    _check(all(left.last_ms < right.first_ms for left, right in pairwise(chunks)), "order of chunks")
    series.samples.import_chunks(chunks)
    return series


def deserialize_links(data: bytes) -> tuple[bytes | None, dict[bytes, Rule]]:
    """Reverse `serialize_links`, or raise ValueError."""
    match msgpack.unpackb(data):
        case [bytes(source), dict(rules)] if not rules:
            return source, {}
        case [None, dict(rules)] if all(type(name) is bytes for name in rules):
            return None, {name: _load_rule(fields) for name, fields in rules.items()}
    raise ValueError("invalid links")


def _load_rule(fields: Any) -> Rule:
    rule = Rule(*_check_fields(fields, str, int, int, int, int, int))
    _check(rule.aggregator in AGGREGATORS and rule.bucket_ms > 0, "rule")
    return rule._replace(writable_from_ms=max(rule.writable_from_ms, rule.first_ms))


def _load_settings(fields: object) -> Settings:
    settings = Settings(*_check_fields(fields, int, str, int, str, int, float, dict))
    _check(settings.encoding in ENCODINGS and settings.chunk_bytes in CHUNK_SIZES, "chunk layout")
    _check(settings.policy in POLICIES and settings.ignore_difference >= 0, "duplicate policy")
    _check(all(type(each) is bytes and each for pair in settings.labels.items() for each in pair), "labels")
    return settings


def _check_fields(fields: Any, *types: type) -> Sequence[Any]:
    _check(type(fields) is list and tuple(map(type, fields)) == types, "structure")
    _check(all(0 <= each <= TIME_MAX_MS for each in fields if type(each) is int), "integer")
    return [*fields]


def _check(is_valid: bool, what: str) -> None:
    if not is_valid:
        raise ValueError(f"invalid {what}")
