"""Finding the documents that match a plan."""

import heapq
from collections.abc import Sequence

from pyredis_cluster.node.modules.api import CommandError
from pyroaring import BitMap

from .deadline import Deadline
from .index.fields import GeoIndex, NumericIndex, TermIndex, VectorFieldIndex
from .index.index import Index
from .index.storage import unite
from .index.vocabulary import expand_pattern
from .positions import Locator, measure_slop
from .query import plan as nodes
from .query.request import Query
from .statistics import check_expansions


class Matcher:
    """One run of a query on one shard. It shares bitmaps with the index, and never changes one.

    Attributes:
        visible: The documents in the slots that this shard answers for. No other may affect the result.
        matched: After `run`, the documents that each group matched, among those that could still match the query.
        distances: After `run`, the vector distances of documents under each name.
    """

    def __init__(self, index: Index, visible: BitMap, query: Query, plan: nodes.Plan, deadline: Deadline) -> None:
        self.index = index
        self.visible = visible
        self.query = query
        self.plan = plan
        self.deadline = deadline
        self.matched: dict[nodes.Clause, BitMap] = {}
        self.distances: dict[bytes, dict[int, float]] = {}
        self._expansions: dict[nodes.Lookup, list[str]] = {}

    def run(self) -> BitMap:
        found = self._match(self.plan.root, self.visible)
        return found if self.plan.knn is None else self._select_nearest(self.plan.knn, found)

    def expand(self, node: nodes.Lookup) -> list[str]:
        """Return the terms of visible documents that a clause's patterns match, in ascending order."""
        if node not in self._expansions:
            terms = set()
            for name in node.fields:
                field = self.index.get_field(name, TermIndex)
                for pattern in self.deadline.watch(node.patterns):
                    found = expand_pattern(field.vocabulary, pattern, self.deadline)
                    for term in self.index.select_terms(field, found, self.visible):
                        terms.add(term)
                        check_expansions(len(terms), self.query.expansions_max)
            self._expansions[node] = sorted(terms)
        return self._expansions[node]

    def list_terms(self, node: nodes.Lookup) -> Sequence[str]:
        return [*node.terms, *self.expand(node)] if node.patterns else node.terms

    def create_locator(self, clauses: Sequence[nodes.Clause]) -> Locator:
        """Return a locator for those clauses that have words."""
        return Locator(self.index.texts, [*filter(None, map(self.collect_terms, clauses))], self.deadline)

    def collect_terms(self, node: nodes.Clause) -> dict[bytes, set[str]]:
        """Return the terms that a clause looks for in each TEXT field."""
        terms: dict[bytes, set[str]] = {}
        for words in self.deadline.watch(nodes.find_words(node)):
            for name in words.fields:
                terms.setdefault(name, set()).update(self.list_terms(words))
        return terms

    def _match(self, node: nodes.Clause, candidates: BitMap) -> BitMap:
        """Return the candidates that match. It visits every clause, so that errors do not depend on the data here."""
        self.deadline.check()
        index = self.index
        match node:
            case nodes.Everything():
                return candidates
            case nodes.Lookup():
                fields = [index.get_field(name, TermIndex).postings for name in node.fields]
                terms = self.list_terms(node)
                return unite([field.get(term) for field in fields for term in terms if term in field]) & candidates
            case nodes.Group():
                self.matched[node] = self._match_group(node, candidates)
                return self.matched[node]
            case nodes.NumericRange():
                return index.get_field(node.field, NumericIndex).find(node, candidates)
            case nodes.GeoRadius():
                return index.get_field(node.field, GeoIndex).find(node, candidates)
            case nodes.VectorRange():
                distances = index.get_field(node.field, VectorFieldIndex).find_within(node, self._to_filter(candidates))
                if node.distance_name:
                    self.distances[node.distance_name] = distances
                return BitMap(distances)
            case nodes.Missing():
                return index.fields[node.field].missing & candidates
        assert isinstance(node, nodes.Keys)
        return BitMap([index.ids[key] for key in node.keys if key in index.ids]) & candidates

    def _match_group(self, node: nodes.Group, candidates: BitMap) -> BitMap:
        if isinstance(node, nodes.Intersection):
            # Lookups go first, because the other clauses cost less with fewer candidates.
            for child in sorted(node.children, key=lambda child: not isinstance(child, nodes.Lookup)):
                candidates = self._match(child, candidates)
            return self._check_positions(node, candidates) if node.slop >= 0 or node.is_ordered else candidates
        found = BitMap()
        for child in node.children:
            found |= self._match(child, candidates)
        if isinstance(node, nodes.Not):
            return candidates - found
        return candidates if isinstance(node, nodes.Optional) else found

    def _check_positions(self, node: nodes.Intersection, candidates: BitMap) -> BitMap:
        clauses: list[nodes.Clause] = []
        for child in node.children:
            clauses += nodes.find_words(child) if isinstance(child, nodes.Compound) else [child]
        locator = self.create_locator(clauses)
        if locator.clause_count < 2:
            return candidates
        if "NOOFFSETS" in self.index.schema.flags:
            raise CommandError("Cannot use phrases, SLOP or INORDER because NOOFFSETS was specified at index level")
        found = BitMap()
        for doc_id in self.deadline.watch(candidates):
            slop = measure_slop(locator.locate(doc_id), self.deadline, is_ordered=node.is_ordered)
            if slop is not None and (node.slop < 0 or slop <= node.slop):
                found.add(doc_id)
        return found

    def _to_filter(self, candidates: BitMap) -> BitMap | None:
        return None if len(candidates) == len(self.index.documents) else candidates

    def _select_nearest(self, knn: nodes.Knn, candidates: BitMap) -> BitMap:
        distances = self.index.get_field(knn.field, VectorFieldIndex).find_nearest(knn, self._to_filter(candidates))
        self.distances[knn.distance_name] = distances
        if len(distances) <= knn.count:
            return BitMap(distances)
        ranked = zip(distances.values(), self.index.find_keys(distances), distances, strict=True)
        return BitMap([doc_id for _, _, doc_id in heapq.nsmallest(knn.count, ranked)])
