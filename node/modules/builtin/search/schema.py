"""Index definitions, and the arguments of FT.CREATE and FT.ALTER that describe them."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Final

from pyredis_cluster.node.modules.api import CommandError, decode_text
from pyredis_cluster.node.modules.builtin.json.paths import parse_path

from .analysis import STOP_WORDS, fold_word, parse_language
from .arguments import Arguments, unsupported

TEXT: Final = "TEXT"
TAG: Final = "TAG"
NUMERIC: Final = "NUMERIC"
GEO: Final = "GEO"
VECTOR: Final = "VECTOR"

FIELDS_MAX: Final = 1024
TEXT_FIELDS_MAX: Final = 128
NARROW_TEXT_FIELDS_MAX: Final = 32
DIMENSIONS_MAX: Final = 32768
EF_MAX: Final = 1 << 16
VECTOR_TYPES: Final = ("FLOAT32", "FLOAT64", "FLOAT16", "BFLOAT16", "INT8", "UINT8")
METRICS: Final = ("L2", "IP", "COSINE")

_COMMON_FLAGS: Final = ("SORTABLE", "UNF", "NOINDEX", "INDEXMISSING")
FIELD_FLAGS: Final = {
    TEXT: (*_COMMON_FLAGS, "NOSTEM", "WITHSUFFIXTRIE", "INDEXEMPTY"),
    TAG: ("CASESENSITIVE", *_COMMON_FLAGS, "WITHSUFFIXTRIE", "INDEXEMPTY"),
    NUMERIC: _COMMON_FLAGS,
    GEO: _COMMON_FLAGS,
    VECTOR: ("INDEXMISSING",),
}


@dataclass
class VectorOptions:
    algorithm: str = ""
    type: str = ""
    dimensions: int = 0
    metric: str = ""
    m: int = 16
    ef_construction: int = 200
    ef_runtime: int = 10
    epsilon: float = 0.01


@dataclass(eq=False)
class Field:
    """An attribute of an index.

    Attributes:
        name: Its name in queries.
        path: The hash field or JSONPath that it reads.
        flags: Its options without a value, such as SORTABLE.
        separator: The character between tags, if any.
    """

    name: bytes
    path: bytes
    type: str
    flags: set[str] = field(default_factory=set)
    weight: float = 1.0
    separator: str = ""
    vector: VectorOptions = field(default_factory=VectorOptions)

    def fold_case(self, text: str) -> str:
        """Return a tag or word as it is indexed."""
        if "CASESENSITIVE" in self.flags:
            return text
        # A sigma has one form, so that a tag's prefix stays its prefix.
        return text.lower().replace("\N{GREEK SMALL LETTER FINAL SIGMA}", "\N{GREEK SMALL LETTER SIGMA}")


@dataclass(eq=False)
class Schema:
    """The definition of an index. It is shared, and does not change once it is parsed."""

    name: bytes
    is_json: bool = False
    prefixes: tuple[bytes, ...] = (b"",)
    filter: bytes | None = None
    language: str = "english"
    language_field: bytes | None = None
    score: float = 1.0
    score_field: bytes | None = None
    payload_field: bytes | None = None
    stop_words: frozenset[str] = STOP_WORDS
    flags: set[str] = field(default_factory=set)
    fields: dict[bytes, Field] = field(default_factory=dict)

    @cached_property
    def text_fields(self) -> tuple[bytes, ...]:
        """The names of the TEXT fields that can be searched."""
        return tuple(name for name, each in self.fields.items() if each.type == TEXT and "NOINDEX" not in each.flags)


def parse_schema(name: bytes, creation: Sequence[bytes], *additions: Sequence[bytes]) -> Schema:
    """Parse the arguments of FT.CREATE after the name, and those of each FT.ALTER after SCHEMA ADD."""
    schema, args = Schema(name), Arguments(creation)
    while not args.accept("SCHEMA"):
        if not args:
            raise CommandError("No schema found")
        _parse_index_option(schema, args)
    if schema.stop_words is not STOP_WORDS:
        schema.stop_words = frozenset(fold_word(word, schema.language) for word in schema.stop_words)
    _add_fields(schema, args)
    text_fields_max = TEXT_FIELDS_MAX
    if "MAXTEXTFIELDS" not in schema.flags and _count_text_fields(schema) <= NARROW_TEXT_FIELDS_MAX:
        text_fields_max = NARROW_TEXT_FIELDS_MAX
    for addition in additions:
        _add_fields(schema, Arguments(addition))
    if _count_text_fields(schema) > text_fields_max:
        raise CommandError(f"Schema is limited to {text_fields_max} TEXT fields")
    if schema.is_json:
        paths = [each.path for each in schema.fields.values()]
        for path in filter(None, [*paths, schema.language_field, schema.score_field, schema.payload_field]):
            parse_path(path)
    return schema


def _count_text_fields(schema: Schema) -> int:
    return sum(each.type == TEXT for each in schema.fields.values())


def _parse_index_option(schema: Schema, args: Arguments) -> None:
    match option := args.take_keyword():
        case "ON":
            schema.is_json = args.take_choice(option, ("HASH", "JSON")) == "JSON"
        case "PREFIX":
            schema.prefixes = tuple(args.take_counted(option)) or (b"",)
        case "FILTER":
            schema.filter = args.take(option)
        case "LANGUAGE":
            schema.language = parse_language(args.take(option))
        case "LANGUAGE_FIELD":
            schema.language_field = args.take(option)
        case "SCORE":
            schema.score = args.take_float(option, 0, 1)
        case "SCORE_FIELD":
            schema.score_field = args.take(option)
        case "PAYLOAD_FIELD":
            schema.payload_field = args.take(option)
        case "STOPWORDS":
            schema.stop_words = frozenset(map(decode_text, args.take_counted(option)))
        case "MAXTEXTFIELDS" | "NOOFFSETS" | "NOHL" | "NOFREQS":
            schema.flags.add(option)
        case "TEMPORARY" | "SKIPINITIALSCAN" | "NOFIELDS" | "INDEXALL":
            raise unsupported(option)
        case _:
            raise args.unknown_error()


def _add_fields(schema: Schema, args: Arguments) -> None:
    if not args:
        raise CommandError("Fields arguments are missing")
    while args:
        added = _parse_field(args, schema.is_json)
        if schema.fields.setdefault(added.name, added) is not added:
            raise CommandError(f"Duplicate field in schema - {decode_text(added.name)}")
        if len(schema.fields) > FIELDS_MAX:
            raise CommandError(f"Schema is limited to {FIELDS_MAX} fields")


def _parse_field(args: Arguments, is_json: bool) -> Field:
    path = args.take("SCHEMA")
    name = args.take("AS") if args.accept("AS") else path
    if not args:
        raise CommandError(f"Field `{decode_text(name)}` does not have a type")
    kind = args.take_keyword()
    if kind == "GEOSHAPE":
        raise unsupported(kind)
    if kind not in FIELD_FLAGS:
        raise CommandError(f"Invalid field type for field `{decode_text(name)}`")
    parsed = Field(name, path, kind, separator="" if is_json else ",")
    if kind == VECTOR:
        parsed.vector = _parse_vector_options(args)
    while _parse_field_option(parsed, args):
        pass
    if {"NOINDEX", "INDEXMISSING"} <= parsed.flags:
        raise CommandError(f"Field `{decode_text(name)}` cannot be defined with both `NOINDEX` and `INDEXMISSING`")
    return parsed


def _parse_field_option(parsed: Field, args: Arguments) -> bool:
    if args.peek() in FIELD_FLAGS[parsed.type]:
        parsed.flags.add(args.take_keyword())
    elif parsed.type == TEXT and args.accept("WEIGHT"):
        parsed.weight = args.take_float("WEIGHT")
    elif parsed.type == TEXT and args.accept("PHONETIC"):
        raise unsupported("PHONETIC")
    elif parsed.type == TAG and args.accept("SEPARATOR"):
        parsed.separator = decode_text(args.take("SEPARATOR"))
        if len(parsed.separator) != 1:
            raise CommandError(f"Tag separator must be a single character. Got `{parsed.separator}`")
    else:
        return False
    return True


def _parse_vector_options(outer: Arguments) -> VectorOptions:
    options = VectorOptions(outer.take_choice("vector similarity algorithm", ("FLAT", "HNSW")))
    args = Arguments(outer.take_counted("vector similarity number of parameters"))
    while args:
        option = args.take_keyword()
        label = f"vector similarity {options.algorithm} index `{option}`"
        match option, options.algorithm:
            case "TYPE", _:
                options.type = args.take_choice(label, VECTOR_TYPES)
            case "DIM", _:
                options.dimensions = args.take_integer(label, 1, DIMENSIONS_MAX)
            case "DISTANCE_METRIC", _:
                options.metric = args.take_choice(label, METRICS)
            case "M", "HNSW":
                options.m = args.take_integer(label, 2, 512)
            case "EF_CONSTRUCTION", "HNSW":
                options.ef_construction = args.take_integer(label, 1, 4096)
            case "EF_RUNTIME", "HNSW":
                options.ef_runtime = args.take_integer(label, 1, EF_MAX)
            case "EPSILON", "HNSW":
                options.epsilon = args.take_float(label)
            case (("INITIAL_CAP" | "BLOCK_SIZE"), _):  # Hints for allocation, which cannot affect a result.
                args.take_integer(label)
            case _:
                raise CommandError(f"Bad arguments for algorithm {options.algorithm}: {option}")
    for option, value in ("TYPE", options.type), ("DIM", options.dimensions), ("DISTANCE_METRIC", options.metric):
        if not value:
            raise CommandError(
                f"Missing mandatory parameter: cannot create {options.algorithm} index without specifying {option}"
            )
    return options
