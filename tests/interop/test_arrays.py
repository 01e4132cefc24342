"""Differential tests of arrays: generated commands, patterns and numbers, and the RDB encoding, against Redis 8.8."""

from collections.abc import Callable, Iterator, Sequence
from random import Random
from typing import Any

import pytest
from pyredis_cluster.client.transport.connection import Connection

from tests.support.doubles import generate_doubles
from tests.support.processes import Processes

pytestmark = pytest.mark.requires("redis-8")

Links = tuple[Connection, Connection]
Words = Sequence[Any]

LAST = 2**64 - 2
NUMBERS = "0 1 -7 12 05 +3 -0 -0.0 0.0 1.0 1.5 0.07 0.1 -2.75 1e3 1e-7 1e400 1e4932 1e-4940 -3e-4951 0x1f inf -inf nan"
ELEMENTS = [
    *NUMBERS.split(),
    *(2**61 - 1, 2**61, -(2**61), 2**63 - 1, 2**63, -(2**63), "9223372036854775807.5"),
    *("", " 1", "a", "Ab", "seven77", "eight888", "long " * 20),
]
ODD_INDEXES = [4096, 2**23, 2**63 - 1, 2**63, LAST - 1, LAST, LAST + 1, LAST + 2, -1, "-0", "+2", " 3", "04", "x", ""]
SYNTAX = """
ARSET k i v | ARSET k i v v v v | ARMSET k i v i v | ARINSERT k v | ARINSERT k v v v | ARRING k n v | ARRING k n v v v
ARSEEK k i | ARDEL k i | ARDEL k i i i | ARDELRANGE k i i | ARDELRANGE k i i i i | ARGET k i | ARMGET k i i
ARGETRANGE k i i | ARSCAN k i i | ARSCAN k i i LIMIT n | ARLASTITEMS k n | ARLASTITEMS k n REV | ARCOUNT k | ARLEN k
ARNEXT k | AROP k i i SUM | AROP k i i MIN | AROP k i i MAX | AROP k i i AND | AROP k i i OR | AROP k i i XOR
AROP k i i USED | AROP k i i MATCH v | ARGREP k i + EXACT v NOCASE | ARGREP k + - MATCH v GLOB *a* WITHVALUES
ARGREP k - i MATCH 1 AND RE ^.$ LIMIT n | TYPE k | OBJECT ENCODING k | COPY k k REPLACE
"""
ATOMS = r"""
a a a b b A 1 _ - . . ] } [ab] [^a] [a-c] []a] [[:upper:]] [^[:lower:]1] [a-] [\d] \d \D \w \W \s \S \.
\\ \x41 \xe9 \n é
"""
REPEATS = "* * + ? *? {2} {1,2} {,1} {2,} {0}"
ODD_TOKENS = r"""
( ) [ [ [^ ] ] - { (?i) (?-i) (?i: (?s) [b-a] [[:word:]] [[.a.]] [é] [Z-a] \ \x{2e} \Qa.\E \1 \B \< \> \z \pL \v
* + ? {3,1} {300} {01} {,} ^ $ |
"""


def generate_pattern(rng: Random, odd_share: float, depth: int = 2) -> str:
    """Return a pattern in which `odd_share` of the parts may be invalid or unsupported."""

    def generate_part() -> str:
        if rng.random() < odd_share:
            return rng.choice(ODD_TOKENS.split())
        if rng.random() < 0.15:
            return rng.choice(["^", "$", r"\b"])
        atom = rng.choice(ATOMS.split())
        if depth and rng.random() < 0.2:
            atom = rng.choice(["(", "(?:"]) + generate_pattern(rng, odd_share, depth - 1) + ")"
        return atom + rng.choice(["", "", rng.choice(REPEATS.split())])

    lengths = rng.choices([0, 1, 1, 2, 2, 3, 3, 4], k=rng.choice([1, 1, 2]))
    return "|".join("".join(generate_part() for _ in range(length)) for length in lengths)


@pytest.fixture(scope="module")
def ports(module_processes: Processes) -> tuple[int, int]:
    options = {"enable_debug_command": "yes"}
    return module_processes.node(**options).port, module_processes.redis_8(**options).port


@pytest.fixture
def links(ports: tuple[int, int]) -> Iterator[Links]:
    with Connection("127.0.0.1", ports[0], timeout_ms=60_000) as ours, Connection("127.0.0.1", ports[1]) as theirs:
        assert_same((ours, theirs), [("FLUSHALL",)])
        yield ours, theirs


def assert_same(links: Links, commands: list[Words]) -> None:
    ours, theirs = (map(repr, link.pipeline(commands)) for link in links)
    assert [each for each in zip(commands, ours, theirs, strict=True) if each[1] != each[2]][:5] == []


def generate(rng: Random, count: int, odd_share: float) -> list[Words]:
    """Return commands of which `odd_share` have an extreme or invalid index, and a few have a word more or less."""
    pools: dict[str, Callable[[], object]] = {
        "k": lambda: rng.choice(["a", "a", "a", "a", "b", "b", "string"]),
        "i": lambda: rng.choice(ODD_INDEXES) if rng.random() < odd_share else rng.randrange(12),
        "n": lambda: rng.choice([*range(-1, 12), 2**63 - 1, "x"]),
        "v": lambda: rng.choice(ELEMENTS),
    }
    templates = SYNTAX.strip().replace("\n", "|").split("|")
    commands: list[Words] = [("SET", "string", "x")]
    for template in rng.choices(templates, k=count):
        words = [pools[word]() if word in pools else word for word in template.split()]
        is_spoiled = template.split()[0].startswith("AR") and rng.random() < 0.05
        commands.append(rng.choice([words[:-1], [*words, "1"]]) if is_spoiled else words)
    return commands


@pytest.mark.parametrize("protocol", [2, 3])
def test_generated_commands_get_the_same_replies(links: Links, protocol: int) -> None:
    for link in links:
        link.call("HELLO", protocol)
    for seed in range(40):
        commands = generate(Random(seed * protocol), 200, seed % 2 * 0.2)
        # Redis's digest takes time in proportion to the highest index.
        digest = [] if seed % 2 else [("DEBUG", "DIGEST")]
        assert_same(links, [("FLUSHALL",), *commands, ("ARSCAN", "a", 0, LAST), *digest])


def test_ranges_that_span_many_blocks_match(links: Links) -> None:
    rng = Random(1)
    commands: list[Words] = []
    for _ in range(15):
        start, end = rng.sample(range(6000), 2)
        commands.append(("ARMSET", "a", *rng.choices(range(6000), k=2000)))
        commands += [(name, "a", start, end) for name in ("ARSCAN", "ARGETRANGE", "ARDELRANGE")]
        commands += [("ARCOUNT", "a"), ("ARLEN", "a"), ("ARLASTITEMS", "a", 700), ("DEBUG", "DIGEST")]
    assert_same(links, commands)


@pytest.mark.parametrize("pool", [range(-(10**6), 10**6), [2**55, 2**62 + 1, -3], [*ELEMENTS[-9:], "x" * 5000]])
def test_runs_that_split_fill_and_empty_blocks_match(links: Links, pool: Words) -> None:
    rng = Random(1)
    for _ in range(300):
        start, end = rng.sample(range(900), 2)
        run = rng.choices(pool, k=rng.choice([1, 2, 64, 127, 128, 129, 300]))
        writes = [("ARSET", start, *run), ("ARINSERT", *run), ("ARRING", rng.choice([100, 700]), *run)]
        writes += [("ARDEL", start, end), ("ARDELRANGE", start, end), ("ARMSET", start, 1, end, 2), ("ARSEEK", end)]
        reads = [("ARGETRANGE", start, end), ("ARMGET", start, end), ("ARLASTITEMS", end), ("ARCOUNT",), ("ARLEN",)]
        reads += [("AROP", start, end, operation) for operation in ("SUM", "MAX", "XOR", "USED")]
        commands = [(name, "a", *args) for name, *args in (*reads, rng.choice(writes))]
        assert_same(links, [("COPY", "a", "b", "REPLACE"), *commands, ("DEBUG", "DIGEST")])


@pytest.mark.parametrize(("odd_share", "rejected_max"), [(0, 500), (0.4, 3000)])
def test_generated_regular_expressions_match_the_same_elements_or_are_rejected(
    links: Links, odd_share: float, rejected_max: int
) -> None:
    rng = Random(2)
    texts = [bytes(rng.choices(b"aaaabbbA1_-.]\\ \n\v\xe9\xc9", k=rng.randrange(6))) for _ in range(100)]
    assert_same(links, [("ARSET", "a", 0, *texts)])
    patterns = [generate_pattern(rng, odd_share).encode("latin-1") for _ in range(4000)]
    commands = [("ARGREP", "a", "-", "+", "RE", each, *rng.choice([(), (), ("NOCASE",)])) for each in patterns]
    replies = zip(commands, links[0].pipeline(commands), strict=True)
    accepted: list[Words] = [command for command, reply in replies if "invalid regular expression" not in str(reply)]
    assert len(commands) - len(accepted) <= rejected_max
    assert_same(links, accepted)


def test_info_and_command_table_match(links: Links) -> None:
    shapes = [range(5), range(9), range(100), range(4097), [5 << 12], [0, 1 << 23], range(0, 9 << 23, 1 << 23), [LAST]]
    commands: list[Words] = []
    for name, indexes in enumerate(shapes):
        commands += [("ARMSET", name, *(word for index in indexes for word in (index, "x"))), ("ARINFO", name, "FULL")]
    names = sorted(links[1].call("ACL", "CAT", "array"))
    assert sorted(links[0].call("ACL", "CAT", "array")) == names
    categories = links[1].call("ACL", "CAT")
    assert links[0].call("ACL", "CAT")[: len(categories)] == categories  # Those of the built-in modules follow.
    assert_same(links, [*commands, ("ARINFO", "none"), *(("COMMAND", "INFO", name) for name in names)])


def test_info_matches_once_redis_has_released_spare_capacity(links: Links) -> None:
    for seed in range(40):
        assert_same(links, [("FLUSHALL",), *generate(Random(seed), 100, seed % 2 * 0.2), ("ARSET", "a", 0, "x")])
        links[1].call("RESTORE", "a", 0, links[1].call("DUMP", "a"), "REPLACE")
        assert_same(links, [("ARINFO", "a", "FULL")])


@pytest.mark.parametrize("cursor", [0, 7, LAST + 1])
def test_payloads_and_files_load_in_both_directions(links: Links, processes: Processes, cursor: int) -> None:
    fill = [("ARSET", "a", 3, *ELEMENTS * 30), ("ARSET", "a", LAST, "x"), ("ARSEEK", "a", cursor)]
    reads = [("ARSCAN", "a", 0, LAST), ("ARNEXT", "a")]
    assert_same(links, [*fill, ("ARINSERT", "exact", 1, "short", "not short"), ("DUMP", "exact")])
    expected = links[1].pipeline(reads)
    for link, payload in zip(links, [link.call("DUMP", "a") for link in reversed(links)], strict=True):
        assert link.pipeline([("RESTORE", "a", 0, payload, "REPLACE"), *reads])[1:] == expected
    for link, start in zip(links, (processes.redis_8, processes.node), strict=True):
        link.call("SAVE")
        loaded = start(dir=link.call("CONFIG", "GET", "dir")[1].decode())
        assert [loaded.call(*read) for read in reads] == expected


def test_doubles_have_the_same_digits_in_replies_scripts_digests_and_payloads(links: Links) -> None:
    scores = generate_doubles(3000)
    pairs = (word for member, score in enumerate(scores) for word in (repr(score), member))
    store = "for _, score in ipairs(ARGV) do redis.call('ARINSERT', KEYS[1], tonumber(score)) end"
    assert_same(links, [("ZADD", "z", *pairs), ("EVAL", store, 1, "a", *map(repr, scores))])
    assert_same(links, [("ZSCORE", "z", member) for member in range(len(scores))])
    assert_same(links, [("DEBUG", "DIGEST")])
    # Redis saves many of these elements as binary doubles.
    assert_same(links, [("RESTORE", "a", 0, links[1].call("DUMP", "a"), "REPLACE"), ("DEBUG", "DIGEST")])
