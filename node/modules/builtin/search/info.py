"""FT.INFO."""

import sys
from typing import Any, Final

from pyredis_cluster.node.modules.api import Context, encode_text

from . import catalog
from .analysis import STOP_WORDS
from .base import INDEXES
from .index.fields import TermIndex
from .schema import FIELD_FLAGS, TAG, TEXT, VECTOR, Field, Schema

_MEGABYTE: Final = 1 << 20


def measure_index(context: Context, name: bytes) -> dict[str, Any]:
    """Return this shard's figures. It waits for recent writes to be indexed, but not for a build."""
    schema = catalog.resolve(context, name)
    indexer = INDEXES.get(context)[schema.name]
    indexer.build()
    progress = indexer.estimate_progress()
    index = indexer.open((), can_wait=context.can_wait) if progress == 1 else indexer.index
    indexer.purge()
    visible, failures = index.select_slots(context.slots), index.select_failures(context.slots)
    inverted = [field for field in index.fields.values() if isinstance(field, TermIndex)]
    share = len(visible) / max(len(index.documents), 1)  # Sizes are not kept by slot.
    return {
        "progress": progress,
        "is_paused": indexer.is_paused(),
        "failure": [encode_text(index.failures[failures[-1]]), failures[-1]] if failures else None,
        "sums": {
            "num_docs": len(visible),
            "max_doc_id": round(share * index.id_count),
            "num_words": sum(index.count_words(visible)),
            "num_terms": round(share * sum(len(text.vocabulary) for text in index.texts)),
            "num_records": round(share * sum(field.postings.count for field in inverted)),
            "inverted_sz_mb": share * sum(field.native_bytes for field in inverted) / _MEGABYTE,
            "vector_index_sz_mb": share * sum(each.size_bytes for each in index.vectors) / _MEGABYTE,
            "offset_vectors_sz_mb": share * sum(text.position_bytes for text in index.texts) / _MEGABYTE,
            "doc_table_size_mb": share * index.table_bytes / _MEGABYTE,
            "key_table_size_mb": share * sys.getsizeof(index.ids) / _MEGABYTE,
            "vectors_pending": round(share * sum(each.pending_count for each in index.vectors)),
            "hash_indexing_failures": len(failures),
        },
    }


def describe_index(schema: Schema, parts: list[dict[str, Any]], protocol: int) -> dict[str, Any]:
    """Return the reply for the results of `measure_index`."""
    sums = {name: sum(part["sums"][name] for part in parts) for name in parts[0]["sums"]}
    progress = sum(part["progress"] for part in parts) / len(parts)
    error, key = max((part["failure"] for part in parts if part["failure"]), default=("N/A", "N/A"))
    return {
        "index_name": schema.name,
        "index_options": sorted(schema.flags),
        "index_definition": _describe_definition(schema),
        "attributes": [_describe_field(field, protocol) for field in schema.fields.values()],
        **sums,
        "records_per_doc_avg": sums["num_records"] / (sums["num_docs"] or 1),
        "bytes_per_record_avg": sums["inverted_sz_mb"] * _MEGABYTE / (sums["num_records"] or 1),
        "offsets_per_term_avg": sums["num_words"] / (sums["num_records"] or 1),
        "offset_bits_per_record_avg": sums["offset_vectors_sz_mb"] * _MEGABYTE * 8 / (sums["num_words"] or 1),
        "indexing": int(progress < 1),
        "percent_indexed": progress,
        **({} if schema.stop_words is STOP_WORDS else {"stopwords_list": sorted(schema.stop_words)}),
        "Index Errors": {
            "indexing failures": sums["hash_indexing_failures"],
            "last indexing error": error,
            "last indexing error key": key,
            "background indexing status": "OOM failure" if any(part.get("is_paused") for part in parts) else "OK",
        },
    }


def _describe_definition(schema: Schema) -> dict[str, Any]:
    definition = {
        "key_type": "JSON" if schema.is_json else "HASH",
        "prefixes": schema.prefixes,
        "filter": schema.filter,
        "default_language": None if schema.language == "english" else schema.language,
        "language_field": schema.language_field,
        "default_score": schema.score,
        "score_field": schema.score_field,
        "payload_field": schema.payload_field,
    }
    return {name: value for name, value in definition.items() if value is not None}


def _describe_field(field: Field, protocol: int) -> Any:
    pairs: dict[str, Any] = {"identifier": field.path, "attribute": field.name, "type": field.type}
    if field.type == TEXT:
        pairs["WEIGHT"] = field.weight
    elif field.type == TAG:
        pairs["SEPARATOR"] = field.separator
    elif field.type == VECTOR:
        options = field.vector
        pairs |= {"algorithm": options.algorithm, "data_type": options.type}
        pairs |= {"dim": options.dimensions, "distance_metric": options.metric}
        if options.algorithm == "HNSW":
            pairs |= {"M": options.m, "ef_construction": options.ef_construction}
            pairs |= {"ef_runtime": options.ef_runtime, "epsilon": options.epsilon}
    flags = [flag for flag in FIELD_FLAGS[field.type] if flag in field.flags]
    return pairs | {"flags": flags} if protocol == 3 else [*(each for pair in pairs.items() for each in pair), *flags]
