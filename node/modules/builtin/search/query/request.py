"""A query string with the options that FT.SEARCH, FT.AGGREGATE and FT.HYBRID share."""

from dataclasses import dataclass, field
from typing import Any, Final

from pyredis_cluster.node.modules.api import CommandError, decode_text

from ..analysis import parse_language
from ..arguments import Arguments, unsupported
from ..base import DEFAULT_DIALECT, DIALECT_MAX, EXPANSIONS_MAX, TIMEOUT_MS
from .plan import Plan

SCORERS: Final = frozenset(
    {"BM25STD", "BM25STD.NORM", "BM25STD.TANH", "BM25", "TFIDF", "TFIDF.DOCNORM", "DISMAX", "DOCSCORE", "HAMMING"}
)


class PackedQuery(list[Any]):
    """Other nodes receive a plain list. On the coordinator itself, `plan` saves parsing the query again."""

    __slots__ = ("plan",)
    plan: Plan | None


@dataclass
class Query:
    """Everything that determines the matches and their scores. `Query(*query.pack())` is an equal query.

    Attributes:
        index: The name of the index, not an alias.
        ranges: The FILTER and GEOFILTER options of FT.SEARCH, each as a field's name and the other arguments.
        statistics: The packed global text statistics, or None if a shard should use its own.
        top_score: The highest BM25STD score on any shard, for BM25STD.NORM.
        plan: The result of `coordinator.prepare`, after which the query must not change.
    """

    index: bytes
    text: bytes
    dialect: int = field(default_factory=lambda: DEFAULT_DIALECT.value)
    params: dict[bytes, bytes] = field(default_factory=dict)
    timeout_ms: int = field(default_factory=lambda: TIMEOUT_MS.value)
    expansions_max: int = field(default_factory=lambda: EXPANSIONS_MAX.value)
    scorer: str = "BM25STD"
    tanh_factor: int = 4
    payload: bytes | None = None
    language: str | None = None
    is_verbatim: bool = False
    keeps_stop_words: bool = False
    slop: int = -1
    is_ordered: bool = False
    in_fields: list[bytes] | None = None
    in_keys: list[bytes] | None = None
    ranges: list[list[bytes]] = field(default_factory=list)
    statistics: Any = None
    top_score: float = 1.0
    plan: Plan | None = field(default=None, compare=False)

    def pack(self) -> list[Any]:
        """Return the query as MessagePack data."""
        packed = PackedQuery(vars(self).values())
        packed.plan = packed.pop()
        return packed

    def parse_option(self, option: str, args: Arguments) -> bool:
        """Take the arguments of an option whose keyword has been read. Return False if it is not a query option."""
        match option:
            case "DIALECT":
                self.dialect = args.take_integer(option, 1)
                if self.dialect > DIALECT_MAX:
                    raise unsupported(f"DIALECT {self.dialect}")
            case "PARAMS":
                self._add_params(args.take_counted(option))
            case "TIMEOUT":
                self.timeout_ms = min(args.take_integer(option) or TIMEOUT_MS.value, TIMEOUT_MS.value)
            case "SCORER":
                self.scorer = args.take_keyword(option)
                if self.scorer not in SCORERS:
                    raise CommandError(f"No such scorer {self.scorer}")
            case "BM25STD_TANH_FACTOR":
                self.tanh_factor = args.take_integer(option, 1, 10_000)
            case "PAYLOAD":
                self.payload = args.take(option)
            case "LANGUAGE":
                self.language = parse_language(args.take(option))
            case "VERBATIM":
                self.is_verbatim = True
            case "NOSTOPWORDS":
                self.keeps_stop_words = True
            case "SLOP":
                self.slop = args.take_integer(option, -1)
            case "INORDER":
                self.is_ordered = True
            case "INFIELDS":
                self.in_fields = args.take_counted(option) or None
            case "INKEYS":
                self.in_keys = args.take_counted(option)
            case "EXPANDER" | "EXPLAINSCORE" | "FORMAT":
                raise unsupported(option)
            case _:
                return False
        return True

    def _add_params(self, pairs: list[bytes]) -> None:
        if len(pairs) % 2:
            raise CommandError("Parameters must be specified in PARAM VALUE pairs")
        for name, value in zip(pairs[::2], pairs[1::2], strict=True):
            if name in self.params:
                raise CommandError(f"Duplicate parameter `{decode_text(name)}`")
            self.params[name] = value
