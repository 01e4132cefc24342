"""The scoring functions. A document's score takes the same arithmetic on any shard, so it is equal to the last bit."""

import math
from itertools import pairwise
from typing import Final

import numpy as np
from pyredis_cluster.node.modules.builtin.vectors import Array
from pyroaring import BitMap

from .index.fields import TextIndex
from .index.storage import to_array, unite
from .matching import Matcher
from .positions import measure_slop
from .query import plan as nodes
from .statistics import Statistics

_K1: Final = 1.2
_B: Final = 0.75
_LEGACY_K1: Final = float(np.float32(_K1))
_SCORE_MAX: Final = float(np.finfo(np.float64).max)


def measure_statistics(matcher: Matcher) -> Statistics:
    """Return the statistics of the visible documents, also for any terms that other shards have reported."""
    terms = {term for node in matcher.plan.words for term in matcher.list_terms(node)}
    if matcher.query.statistics is not None:
        terms.update(Statistics(*matcher.query.statistics).frequencies)
    frequencies = {term: _count_documents(matcher, term) for term in matcher.deadline.watch(terms)}
    return Statistics(len(matcher.visible), matcher.index.count_words(matcher.visible), frequencies)


def _count_documents(matcher: Matcher, term: str) -> int:
    found = unite([text.postings.get(term) for text in matcher.index.texts if term in text.postings])
    return found.intersection_cardinality(matcher.visible)


def score_documents(matcher: Matcher, found: BitMap, ids: Array) -> Array:
    """Return the scores of a matcher's results, which are given both as a bitmap and as an array."""
    query = matcher.query
    if query.scorer == "HAMMING":
        return np.array([_compare_payloads(matcher, key) for key in matcher.index.find_keys(found)])
    scores: Array = matcher.index.scores.array[ids]
    if found and matcher.plan.words and query.scorer != "DOCSCORE":
        with np.errstate(all="ignore"):  # Extreme weights overflow.
            relevance = _Scorer(matcher, ids).score(found)
            scores = np.fmin(relevance if query.scorer == "DISMAX" else relevance * scores, _SCORE_MAX)
    if query.scorer == "BM25STD.TANH":
        scores = np.tanh(scores / query.tanh_factor)
    return scores / query.top_score if query.scorer == "BM25STD.NORM" else scores


def _compare_payloads(matcher: Matcher, key: bytes) -> float:
    matcher.deadline.check()
    wanted, payload = matcher.query.payload, matcher.index.read(key).read(matcher.index.schema.payload_field)
    if not wanted or not payload or len(wanted) != len(payload):
        return 0.0
    return 1 / (1 + (int.from_bytes(wanted) ^ int.from_bytes(payload)).bit_count())


class _Scorer:
    """Computes the relevance of documents to the words of a query. Its arrays are parallel to `ids`."""

    def __init__(self, matcher: Matcher, ids: Array) -> None:
        self._matcher = matcher
        self._ids = ids
        self._texts = matcher.index.texts
        self._function = matcher.query.scorer.partition(".")[0]
        packed = matcher.query.statistics
        self._statistics = measure_statistics(matcher) if packed is None else Statistics(*packed)
        length = sum(text.field.weight * count for text, count in zip(self._texts, self._statistics.words, strict=True))
        self._average_length = length / max(self._statistics.documents, 1) or 1.0
        self._lengths = np.zeros(len(ids))
        for text in self._texts:
            self._lengths += text.lengths.array[ids] * text.field.weight

    def score(self, found: BitMap) -> Array:
        matcher = self._matcher
        scores = self._score_node(matcher.plan.root, found)
        if self._function == "TFIDF" and self._texts:
            is_by_length = matcher.query.scorer == "TFIDF.DOCNORM"
            norms = self._lengths if is_by_length else matcher.index.top_frequencies.array[self._ids]
            scores /= np.where(norms > 0, norms, 1)
        if self._function in ("TFIDF", "BM25") and len(matcher.plan.words) > 1:
            locator = matcher.create_locator(matcher.plan.words)
            scores /= [self._measure_spread(locator.locate(doc_id)) for doc_id in found]
        return scores

    def _score_node(self, node: nodes.Clause, found: BitMap) -> Array:
        scores = np.zeros(len(self._ids))
        takes_best = self._function == "DISMAX" and not isinstance(node, nodes.Intersection)
        combine = np.maximum if takes_best else np.add
        if isinstance(node, nodes.Words):
            texts = [self._matcher.index.get_field(name, TextIndex) for name in node.fields]
            for term in self._matcher.deadline.watch(self._matcher.list_terms(node)):
                if counted := self._count_term(term, texts, found):
                    rows, frequencies = counted
                    scores[rows] = combine(scores[rows], self._score_term(term, rows, frequencies))
        elif isinstance(node, nodes.Group) and not isinstance(node, nodes.Not):
            found = found & self._matcher.matched[node]
            for child in self._matcher.deadline.watch(node.children):
                combine(scores, self._score_node(child, found), out=scores)
        return scores if node.weight == 1 else scores * node.weight

    def _count_term(self, term: str, texts: list[TextIndex], found: BitMap) -> tuple[Array | slice, Array] | None:
        """Return the rows of the documents that have a term, and its weighted frequencies in them."""
        parts = [
            (hits, count * text.field.weight)
            for text in texts
            for documents, count in text.find_frequencies(term)
            if (hits := documents & found)
        ]
        if not parts:
            return None
        documents = unite([hits for hits, _ in parts])
        ids = self._ids if len(documents) == len(self._ids) else to_array(documents)
        frequencies = np.zeros(len(ids))
        for hits, amount in parts:
            frequencies[slice(None) if len(hits) == len(ids) else ids.searchsorted(to_array(hits))] += amount
        return slice(None) if ids is self._ids else self._ids.searchsorted(ids), frequencies

    def _score_term(self, term: str, rows: Array | slice, frequencies: Array) -> Array:
        if self._function == "DISMAX":
            return frequencies
        # The term may have been written since the statistics were gathered.
        count = self._statistics.frequencies.get(term) or 1
        total = max(self._statistics.documents, count)
        scores: Array
        if self._function == "BM25STD":
            idf = math.log(1 + (total - count + 0.5) / (count + 0.5))
            norms = self._lengths[rows] * (_K1 * _B / self._average_length) + _K1 * (1 - _B)
            scores = frequencies * (idf * (_K1 + 1)) / (frequencies + norms)
        else:
            scores = frequencies * math.floor(math.log2(1 + total / count))
            if self._function == "BM25":
                scores /= frequencies + _LEGACY_K1 * (1 + self._average_length) / 2
        return scores

    def _measure_spread(self, clauses: list[list[int]]) -> float:
        """Return the root of the sum of the squared distances between consecutive clauses."""
        deadline = self._matcher.deadline
        gaps = [(measure_slop(pair, deadline, is_ordered=False) or 0) + 1 for pair in pairwise(clauses)]
        return math.hypot(*gaps) or 1.0
