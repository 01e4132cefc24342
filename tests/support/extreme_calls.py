"""Generate ordinary calls of any command from its syntax line, and extreme calls from those.

In a call, `@hash` is a key of that type, `doc` and `json-doc` are indexed by `idx` and `json-idx`, and `new` is
missing.
"""

import re
import shlex
from collections.abc import Iterator, Sequence
from hashlib import sha1
from itertools import product

from pyredis_cluster.node.commands.docs import arguments_of
from pyredis_cluster.node.execution.command import Command
from pyredis_cluster.node.execution.syntax import Argument

from .value_types import CREATE, GROW

Call = tuple[bytes, ...]

ELEMENTS = 20
LARGE_BYTES = 128 << 10
"""A key has that many elements, and the first has that many bytes."""
REPEATS = 200
LONG_BYTES = 100_000

KEY = b"@"
"""Stands for any key in the result of `derive_calls`."""

_LARGE = "x" * LARGE_BYTES
_SCRIPT = "return redis.call('mget', unpack(KEYS))"
_LIBRARY = (
    "#!lua name=%s\nredis.register_function{function_name='%s', flags={'no-writes'}, "
    "callback=function(keys) return redis.call('mget', unpack(keys)) end}"
)
_VECTOR = "VECTOR HNSW 10 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2 M 4 EF_CONSTRUCTION 10"
_REPEATED_PATHS = ",".join(["'field-0'"] * REPEATS)
_WORDS = ",".join(f"w{n}" for n in range(1000))

_PREPARATIONS = {
    "@stream": "XGROUP CREATE @stream group 0; XREADGROUP GROUP group consumer COUNT 15 STREAMS @stream >",
    "@ReJSON-RL": """JSON.MERGE @ReJSON-RL $ '{"list":[1,2,3],"number":1,"flag":true}'""",
    "@TSDB-TYPE": f"TS.ALTER @TSDB-TYPE DUPLICATE_POLICY LAST LABELS label 1 large {_LARGE}",
    "@vectorset": f"""VSETATTR @vectorset element-1 '{{"n":1,"large":"{_LARGE}"}}'""",
    "@geo": "GEOADD @geo " + " ".join(f"1.{n:02} 1 element-{n}" for n in range(ELEMENTS)),
    "@hyperloglog": "PFADD @hyperloglog " + " ".join(map(str, range(1000))),
    "@number": "SET @number 1",
    "@rule": "TS.CREATE @rule",
    "doc": f"HSET doc text 'hello world' tags a,b number 1 vector >>>> large {_LARGE}",
    "words-doc": f"HSET words-doc words {_WORDS} number 1",
    "json-doc": f"""JSON.SET json-doc $ '{{"tags":"a,b","large":"{_LARGE}"}}'""",
}
INDEXES = (
    f"FT.CREATE idx PREFIX 1 doc SCHEMA text TEXT tags TAG number NUMERIC vector {_VECTOR}; FT.ALIASADD alias idx;"
    "FT.CREATE json-idx ON JSON PREFIX 1 json-doc SCHEMA $.tags AS tags TAG SEPARATOR ,"
)
SCRIPTS = f"""SCRIPT LOAD "{_SCRIPT}"; FUNCTION LOAD REPLACE "{_LIBRARY % ("library", "function")}" """

_VALUES = {
    r"(.*-)?id|ms|start|end|stop|index|offset|cursor|iterator|.*timestamp|timeout|min-idle-time": "0",
    r"field": "field-0",
    r"member\d?|element|pivot|items?(-1)?|string|prefix": "element-1",
    r"group|consumer|function": r"\g<0>",
    r".*path": "$.field-0",
    r".*pattern": "*",
    r"error.*|probability|quantile|params-3": "0.5",
    r"unix-time-seconds": "2000000000",
    r"unix-time-milliseconds": "2000000000000",
    r"protover": "3",
    r"max|capacity": "10",
    r"encoding": "u8",
    r"script": _SCRIPT,
    r"sha1": sha1(_SCRIPT.encode()).hexdigest(),
    r"command-name|command": "set",
}
"""The values of arguments by their names. Any other is 1."""

_SAMPLES = f"""
ZRANGEBYLEX @zset - + LIMIT 0 1; ZREVRANGEBYLEX @zset + -; ZLEXCOUNT @zset - +; ZREMRANGEBYLEX @zset - [a
VRANGE @vectorset - + 1; LRANGE @list 0 -1; ZRANGE @zset 0 -1 WITHSCORES; ARGREP @array 1 + GLOB *x? RE x+ MATCH x
XADD @stream MAXLEN ~ 10 LIMIT 1 * field 1; XRANGE @stream - + COUNT 1; XPENDING @stream group - + 100 consumer
XSETID @stream 99-0 ENTRIESADDED 99; XGROUP CREATE @stream other 0 ENTRIESREAD 1; XIDMPRECORD @stream a b 1-1
XCLAIM @stream group other 0 0-1 9-1; XREADGROUP GROUP group other STREAMS @stream >; XAUTOCLAIM @stream group other 0 0
XCFGSET @stream IDMP-DURATION 1 IDMP-MAXSIZE 1; XACKDEL @stream group DELREF IDS 1 0-1; XDELEX @stream ACKED IDS 1 0-1
HINCRBY @hash new 1; HINCRBYFLOAT @hash new 1; LCS @number @number IDX; COMMAND GETKEYS mget a
COMMAND GETKEYSANDFLAGS mget a; FUNCTION LOAD "{_LIBRARY % ("other", "other")}"; FUNCTION DELETE library
CLIENT TRACKING ON BCAST PREFIX a; SCRIPT DEBUG NO; TDIGEST.TRIMMED_MEAN @PyTDigest 0 1
JSON.SET new $ [1]; JSON.GET @ReJSON-RL INDENT a $..* $.field-0; JSON.ARRAPPEND @ReJSON-RL $..list 1
JSON.MSET @ReJSON-RL $.* 1; JSON.NUMINCRBY @ReJSON-RL $.number 1; JSON.ARRINSERT @ReJSON-RL $.list 0 1
JSON.STRAPPEND @ReJSON-RL $.* '"a"'; JSON.ARRINDEX @ReJSON-RL $.list 1; JSON.GET @ReJSON-RL "$[?@=~'x+']"
VADD @vectorset VALUES 2 1 1 added SETATTR {{}} EF 1; VADD new REDUCE 1 FP32 >>>>>>>> added M 4
VSIM @vectorset ELE element-1 WITHATTRIBS COUNT 9 EF 1 FILTER .n==1 FILTER-EF 1; VSIM @vectorset VALUES 2 1 1
TS.CREATE new RETENTION 1 CHUNK_SIZE 48 LABELS label 1; TS.ADD @TSDB-TYPE 1 1 ON_DUPLICATE SUM LABELS label 1
TS.ALTER @TSDB-TYPE LABELS label 1; TS.INCRBY new 1 LABELS label 1; TS.DECRBY new 1 LABELS label 1
TS.REVRANGE @TSDB-TYPE - + FILTER_BY_TS 1
JSON.GET @ReJSON-RL "$[{_REPEATED_PATHS}]"; JSON.RESP @ReJSON-RL "$[{_REPEATED_PATHS}]"
TS.CREATERULE @TSDB-TYPE @rule AGGREGATION avg 1 0; TS.MGET SELECTED_LABELS large FILTER label=1; TS.QUERYINDEX label=1
TS.RANGE @TSDB-TYPE 0 99 FILTER_BY_TS 1 COUNT 9 ALIGN 0 AGGREGATION avg 1 EMPTY; TS.MREVRANGE - + FILTER label=1
TS.MRANGE 0 99 WITHLABELS AGGREGATION avg 1 EMPTY FILTER label=1 GROUPBY label REDUCE sum
FT.CREATE new PREFIX 1 words STOPWORDS 1 the FILTER @number>0 SCHEMA words AS a TAG
FT.CREATE new SCHEMA words AS a TEXT SORTABLE; FT.CREATE new SCHEMA large AS a TAG WITHSUFFIXTRIE
FT.CREATE new ON JSON SCHEMA $..* AS a TEXT; FT.CREATE new SCHEMA vector AS a {_VECTOR}
FT.ALTER idx SCHEMA ADD large AS a TAG; FT.ALTER json-idx SCHEMA ADD $.large AS a TAG; FT.INFO idx; FT.DROPINDEX idx DD
FT.ALIASADD new idx; FT.ALIASUPDATE alias idx; FT.ALIASDEL alias; FT.ALIASLIST idx; FT.SYNDUMP idx; FT.TAGVALS idx tags
FT.SYNUPDATE idx group hello; FT.EXPLAIN idx hello VERBATIM; FT.EXPLAINCLI idx hello VERBATIM; WAITAOF 0 0 1
FT.SEARCH idx hello RETURN 3 large AS a LIMIT 0 1; FT.SEARCH json-idx * RETURN 3 $.large AS a
FT.SEARCH idx hel* INFIELDS 1 text INKEYS 1 doc FILTER number 0 9 SLOP 1 SUMMARIZE FRAGS 1 LEN 1 HIGHLIGHT TAGS a b
FT.SEARCH idx "*=>[KNN $k @vector $v]" PARAMS 4 k 1 v >>>> DIALECT 2
FT.AGGREGATE idx * LOAD 3 large AS a WITHCURSOR COUNT 1; FT.AGGREGATE json-idx * LOAD 3 $.large AS a
FT.AGGREGATE idx * LOAD 1 large APPLY upper(@large) AS a SORTBY 1 @number MAX 1
FT.AGGREGATE idx * LOAD 1 large GROUPBY 1 @number REDUCE TOLIST 1 @large AS a
FT.HYBRID idx SEARCH hello VSIM @vector $v KNN 2 K 1 COMBINE RRF 2 WINDOW 1 LOAD 3 @large AS a PARAMS 2 v >>>>
"""
"""Calls that a syntax line does not lead to."""

_NUMBERS = (0, 10**5, 10**8, -(10**7), 2**63 - 1, 1 - 2**63, 1e-300, 1e300)
_PATTERN_UNITS = b"a?", b"[a]", b"*a", b"(", b"a "
_NUMBER = re.compile(rb"-?[\d.]+")
_EXPRESSION = re.compile(rb"[*(=]|x\+|hello|^\$\.\.")
_WINDOW_MAX = 3
_NAMED_WINDOW_MAX = 6


def parse_calls(text: str) -> list[Call]:
    """Split commands that end with a semicolon, and whose arguments may have quotes."""
    lines = text.replace(_LARGE, "\0").split(";")  # shlex is slow.
    return [tuple(word.replace("\0", _LARGE).encode() for word in shlex.split(line)) for line in lines]


def build_keys() -> dict[bytes, list[Call]]:
    """Return the commands that create each key."""
    scripts = {}
    for kind, grow in GROW.items():
        lines = [grow.format(n=n).replace(" * ", f" {n}-1 ") for n in range(ELEMENTS)]
        lines[0] = lines[0].replace("element-0", _LARGE)
        key = KEY + kind
        scripts[key] = [
            tuple(key if word == "key" else word.encode() for word in line.split())
            for line in filter(None, [CREATE.get(kind), *lines])
        ]
    for name, text in _PREPARATIONS.items():
        scripts.setdefault(name.encode(), []).extend(parse_calls(text))
    return scripts


def list_samples(command: Command) -> list[Call]:
    words = tuple(command.name.upper().encode().split(b"|"))
    return [call for call in _SAMPLE_CALLS if call[: len(words)] == words]


_SAMPLE_CALLS = parse_calls(re.sub(r"\n(?=[A-Z])", ";", _SAMPLES.strip()))


def derive_calls(command: Command) -> list[Call]:
    """Return the shortest call of a command, followed by one for each option and alternative."""
    name = tuple(command.name.upper().encode().split(b"|"))
    calls = [name + words for words in _vary_sequence(arguments_of(command))]
    keys = [command.key_positions([*call]) if command.takes(len(call)) else [] for call in calls]
    return [
        tuple(KEY if at in positions else word for at, word in enumerate(call))
        for call, positions in zip(calls, keys, strict=True)
    ]


def _vary_sequence(arguments: Sequence[Argument]) -> list[Call]:
    choices = [_vary(each) for each in arguments]
    # A positional option needs those before it.
    positional = [
        each[0] or (() if argument.token or argument.children else each[1])
        for argument, each in zip(arguments, choices, strict=True)
    ]
    calls = [sum((each[0] for each in choices), ())]
    for at, (_, *others) in enumerate(choices):
        calls += [sum((*positional[:at], other, *(each[0] for each in choices[at + 1 :])), ()) for other in others]
    return calls


def _vary(argument: Argument) -> list[Call]:
    if argument.kind == "oneof":
        calls = [call for child in argument.children for call in _vary(child)]
    elif argument.kind == "block":
        calls = _vary_sequence(argument.children)
    else:
        calls = [() if argument.kind == "pure-token" else (_choose_value(argument.name),)]
    token = (argument.token.encode(),) if argument.token else ()
    return [()] * argument.optional + [token + call for call in calls]


def _choose_value(name: str) -> bytes:
    found = (match.expand(value) for pattern, value in _VALUES.items() if (match := re.fullmatch(pattern, name)))
    return next(found, "1").encode()


def assign_keys(call: Call, keys: Sequence[bytes]) -> Iterator[Call]:
    """Yield the call with each of the keys, and then with a new key in the first or the last place."""
    positions = [at for at, word in enumerate(call) if word == KEY]
    for new_at, key in product([None, *positions[:1], *positions[-1:]], keys if positions else [KEY]):
        yield tuple(b"new" if at == new_at else key if at in positions else word for at, word in enumerate(call))


def exaggerate(call: Call, at: int) -> Iterator[Call]:
    """Yield variants of a call in which one argument is extreme."""
    word, values = call[at], []
    if _NUMBER.fullmatch(word):
        values = [*(b"%r" % number for number in _NUMBERS), b"9" * LONG_BYTES]
    elif _is_name(word):
        values = [b"a" * LONG_BYTES]
    if _EXPRESSION.search(word):
        values += [unit * (LONG_BYTES // len(unit)) for unit in _PATTERN_UNITS]
        values.append(word + word.lstrip(b"$") * REPEATS)
    return ((*call[:at], value, *call[at + 1 :]) for value in values)


def repeat(call: Call, start: int, count: int) -> Iterator[Call]:
    """Yield variants of a call that repeat the arguments from `start`, as they are and with distinct names.

    The name that varies is `a`, or else the first. A number before the arguments may be their count.
    """
    if call[start].startswith(KEY) and start + 1 < len(call):  # As in XREAD, where each key has an ID.
        yield *call[:start], *[call[start]] * count, *[call[start + 1]] * count, *call[start + 2 :]
    for stop in range(start + 1, min(start + _NAMED_WINDOW_MAX, len(call)) + 1):
        window = call[start:stop]
        if len(window) > _WINDOW_MAX and b"a" not in window:
            continue
        variants = [window * count]
        if name := b"a" if b"a" in window else next(filter(_is_name, window), None):
            variants.append(
                tuple(b"%b%04d" % (word, n) if word == name else word for n in range(count) for word in window)
            )
        for words in variants:
            yield *call[:start], *words, *call[stop:]
            if call[start - 1] in (b"1", b"%d" % len(window)):
                yield *call[: start - 1], b"%d" % (int(call[start - 1]) * count), *words, *call[stop:]


def _is_name(word: bytes) -> bool:
    return not (word.isupper() or word.startswith(KEY) or _NUMBER.fullmatch(word))
