"""Replies, limits and replication of the probabilistic types."""

import gc
import struct
from contextlib import suppress
from random import Random
from typing import Any

import pytest
from pyredis_cluster.modules import CommandError, Context
from pyredis_cluster.node.modules.builtin.probabilistic import filter as filters

from tests.support.node import Node

EXAMPLES = {
    "bloom": """
        BF.RESERVE k 0.001 2 NONSCALING -> +OK
        BF.RESERVE k 0.001 2 -> -ERR item exists
        BF.ADD k a -> #t
        BF.MADD k a b c -> *3 #f #t -ERR non scaling filter is full
        BF.ADD k c -> -ERR non scaling filter is full
        BF.MEXISTS k b c -> *2 #t #f
        BF.INFO k EXPANSION -> %1 +Expansion rate _
        BF.INSERT new NOCREATE ITEMS a -> -ERR not found
        BF.INSERT new CAPACITY 1 EXPANSION 3 ITEMS a items -> *2 #t #t
        BF.INFO new capacity -> %1 +Capacity :4
        BF.RESERVE x 0.1 1 EXPANSION 2 NONSCALING -> -Nonscaling filters cannot expand
        BF.RESERVE x 0.01 1000000000 -> -ERR the value would exceed 500 MB: choose smaller parameters
        HELLO 2
        BF.INFO k ITEMS -> *1 :2
        BF.EXISTS k a -> :1
    """,
    "cuckoo": """
        CF.RESERVE k 2 BUCKETSIZE 1 EXPANSION 0 -> +OK
        CF.INSERT k ITEMS 1 1 1 -> *3 #t #t :-1
        CF.INSERTNX k ITEMS 1 2 -> *2 :0 :-1
        CF.ADD k 1 -> -ERR Filter is full
        CF.ADDNX k 1 -> #f
        CF.DEL k 1 -> #t
        CF.DEL k 2 -> #f
        CF.COUNT k 1 -> :1
        CF.SCANDUMP k 3 -> *2 :0 _
        CF.RESERVE x 3 -> -ERR Capacity must be at least (BucketSize * 2)
    """,
    "wrong type": """
        SET k text
        BF.EXISTS k a -> #f
        BF.MEXISTS k a b -> *2 #f #f
        CF.EXISTS k a -> #f
        CF.MEXISTS k a b -> *2 #f #f
        BF.CARD k -> -WRONGTYPE Operation against a key holding the wrong kind of value
    """,
    "cms": """
        CMS.INITBYDIM a 100 3 -> +OK
        CMS.INITBYDIM b 100 3 -> +OK
        CMS.INITBYDIM c 99 3 -> +OK
        CMS.INCRBY a x 5 y 2 -> *2 :5 :2
        CMS.INCRBY b x 1 -> *1 :1
        CMS.INCRBY b x 9223372036854775807 -> -CMS: INCRBY overflow
        CMS.MERGE b 2 a b WEIGHTS 2 -3 -> +OK
        CMS.QUERY b x y z -> *3 :7 :4 :0
        CMS.INFO b -> %3 +width :100 +depth :3 +count :11
        CMS.MERGE b 2 a b WEIGHTS 7 -4 -> -CMS: MERGE overflow
        CMS.MERGE b 1 c -> -CMS: width/depth is not equal
        CMS.MERGE b 0 a -> -CMS: Number of keys must be positive
        CMS.MERGE b 1 a WEIGHTS 1 2 -> -CMS: wrong number of keys/weights
    """,
    "topk": """
        TOPK.RESERVE k 2 -> +OK
        TOPK.INFO k -> %4 +k :2 +width :8 +depth :7 +decay ,0.9
        TOPK.INCRBY k a 3 b 2 c 30 -> *3 _ _ $1 b
        TOPK.QUERY k a b -> *2 #t #f
        TOPK.COUNT k c d -> *2 :30 :0
        TOPK.LIST k -> *2 $1 c $1 a
        TOPK.ADD x a -> -TopK: key does not exist
    """,
    "tdigest": """
        TDIGEST.CREATE k -> +OK
        TDIGEST.MIN k -> ,nan
        TDIGEST.RANK k 1 -> *1 :-2
        TDIGEST.ADD k 10 -> +OK
        TDIGEST.QUANTILE k 0 0.9 1 -> *3 ,10 ,10 ,10
        TDIGEST.ADD k 10 10 10 20 20 -> +OK
        TDIGEST.RANK k 0 10 15 20 30 -> *5 :-1 :2 :4 :5 :6
        TDIGEST.REVRANK k 0 10 20 30 -> *4 :6 :4 :1 :-1
        TDIGEST.BYRANK k 3 4 6 -> *3 ,10 ,20 ,inf
        TDIGEST.BYREVRANK k 1 2 6 -> *3 ,20 ,10 ,-inf
        TDIGEST.MERGE k 1 k -> +OK
        TDIGEST.RANK k inf -> *1 :12
        TDIGEST.RESET k -> +OK
        TDIGEST.ADD k 1 2 3 4 5 6 7 8 9 10 -> +OK
        TDIGEST.TRIMMED_MEAN k 0.3 0.9 -> ,6.5
        TDIGEST.QUANTILE k 0 0.5 1 -> *3 ,1 ,6 ,10
        TDIGEST.CDF k 0 3 11 -> *3 ,0 ,0.25 ,1
        TDIGEST.ADD k inf -> -ERR T-Digest: val parameter needs to be a finite number
    """,
}

TEMPLATES = """
    BF.RESERVE KEY P N | BF.RESERVE KEY P N NONSCALING | BF.RESERVE KEY P N EXPANSION N | BF.ADD KEY I
    BF.MADD KEY I I I I | BF.INSERT KEY CAPACITY N ERROR P EXPANSION N ITEMS I I | BF.INSERT KEY NOCREATE ITEMS I
    BF.EXISTS KEY I | BF.MEXISTS KEY I I | BF.CARD KEY | BF.INFO KEY | BF.DEBUG KEY | BF.SCANDUMP KEY N
    BF.LOADCHUNK KEY N I
    CF.RESERVE KEY N BUCKETSIZE N MAXITERATIONS N EXPANSION N | CF.RESERVE KEY 4 EXPANSION N | CF.ADD KEY I
    CF.ADDNX KEY I | CF.INSERT KEY CAPACITY N ITEMS I I I I I | CF.INSERTNX KEY NOCREATE ITEMS I I | CF.DEL KEY I
    CF.EXISTS KEY I | CF.MEXISTS KEY I I | CF.COUNT KEY I | CF.INFO KEY | CF.SCANDUMP KEY N | CF.LOADCHUNK KEY N I
    CMS.INITBYDIM KEY 4 2 | CMS.INITBYDIM KEY N N | CMS.INITBYPROB KEY P P | CMS.INCRBY KEY I N I N | CMS.QUERY KEY I
    CMS.MERGE KEY 2 KEY KEY | CMS.MERGE KEY 2 KEY KEY WEIGHTS N N | CMS.INFO KEY
    TOPK.RESERVE KEY N | TOPK.RESERVE KEY N N N P | TOPK.ADD KEY I I I | TOPK.INCRBY KEY I N I 100000
    TOPK.QUERY KEY I | TOPK.COUNT KEY I | TOPK.LIST KEY WITHCOUNT | TOPK.INFO KEY
    TDIGEST.CREATE KEY COMPRESSION N | TDIGEST.ADD KEY F F F F F F F F | TDIGEST.ADD KEY F | TDIGEST.RESET KEY
    TDIGEST.MERGE KEY 2 KEY KEY | TDIGEST.MERGE KEY 1 KEY COMPRESSION N OVERRIDE | TDIGEST.MIN KEY | TDIGEST.MAX KEY
    TDIGEST.QUANTILE KEY P | TDIGEST.CDF KEY F | TDIGEST.RANK KEY F | TDIGEST.REVRANK KEY F | TDIGEST.BYRANK KEY N
    TDIGEST.BYREVRANK KEY N | TDIGEST.TRIMMED_MEAN KEY P P | TDIGEST.INFO KEY
"""
FAMILIES = ("BF", "CF", "CMS", "TOPK", "TDIGEST")
KEYS = ("a", "b")
USUAL: dict[str, Any] = {
    "KEY": KEYS,
    "I": ["", *range(40)],
    "N": [1, 1, 2, 2, 3, 8],
    "P": [0.01, 0.3, 0.5, 0.9],
    "F": [*range(-9, 9), 0.1, 5e-324, 1.7e308, -1.7e308],
}
UNUSUAL = ("0", "1", "-1", "x", "nan", "inf", "1e-320", str(1 << 40), str((1 << 63) - 1), "string")


def generate(rng: Random, family: str) -> list[str]:
    templates = TEMPLATES.replace("\n", "|").split("|")
    name, *words = rng.choice([each for each in templates if each.strip().startswith(family)]).split()
    args = [str(rng.choice(USUAL.get(word, [word]))) for word in words]
    if rng.random() < 0.2:
        at = rng.randrange(len(args))
        args[at : at + 1] = rng.sample(UNUSUAL, rng.choice([0, 1, 1, 1, 2]))
    return [name, *args]


def dump(node: Node) -> list[bytes]:
    """Return every key's payload, which is much faster than DEBUG DIGEST."""
    return [node.ask("DUMP", key) for key in sorted(node.ask("KEYS", "*"))]


@pytest.fixture
def node() -> Node:
    return Node(enable_debug_command="yes")


@pytest.mark.parametrize("name", EXAMPLES)
def test_replies(node: Node, name: str) -> None:
    node.run(b"HELLO", b"3")
    for line in EXAMPLES[name].strip().splitlines():
        request, _, expected = line.partition(" -> ")
        reply = node.run(*request.encode().split())
        assert not expected or reply.decode().split() == expected.split(), line


def test_generator_covers_every_command(node: Node) -> None:
    names = {name.decode().upper() for name in node.ask("COMMAND", "LIST", "FILTERBY", "MODULE", "bf")}
    assert names == {word for word in TEMPLATES.split() if "." in word}


@pytest.mark.parametrize("family", FAMILIES)
@pytest.mark.exhaustive
def test_replica_stays_identical_and_errors_change_nothing(node: Node, family: str) -> None:
    replica, rng = Node(enable_debug_command="yes"), Random(family)
    node.ask("SET", "string", "value")
    replica.run(*node.propagated()[0])
    after = dump(node)
    for _ in range(800):
        request = ["DEL", rng.choice(KEYS)] if rng.random() < 0.02 else generate(rng, family)
        reply = node.ask(*request)
        assert "see the server's log" not in str(reply), request
        before, after = after, dump(node)
        assert not isinstance(reply, Exception) or after == before, request
        for args in node.propagated():
            assert args[0] != b"RESTORE", request
            assert not replica.run(*args).startswith(b"-"), request
        if rng.random() < 0.1 and (payload := replica.ask("DUMP", key := rng.choice(KEYS))):
            assert replica.ask("RESTORE", key, 0, payload, "REPLACE") == b"OK"
        assert dump(replica) == after, request
    assert replica.ask("DEBUG", "DIGEST") == node.ask("DEBUG", "DIGEST")


@pytest.mark.parametrize("family", FAMILIES)
def test_corrupt_value_is_rejected_or_usable(node: Node, family: str) -> None:
    rng, accepted = Random(family), 0
    for _ in range(600):
        node.ask(*generate(rng, family))
        if (box := node.client.db.get_raw(b"a")) is None:
            continue
        data = bytearray(box.value.to_bytes())
        for wrong_length in (data[:-1], data + b"\0"):
            with pytest.raises((ValueError, struct.error)):
                box.value.from_bytes(bytes(wrong_length))
        data[rng.randrange(min(len(data), rng.choice([24, 1000])))] = rng.choice([0, 1, 0x7F, 0xFF])
        with suppress(ValueError):
            box.value = box.value.from_bytes(bytes(data))
            accepted += 1
        for _ in range(3):
            assert "see the server's log" not in str(node.ask(*generate(rng, family)))
        assert node.ask("RESTORE", "copy", 0, node.ask("DUMP", "a"), "REPLACE") == b"OK"
        if rng.random() < 0.1:
            node.ask("DEL", "a")
    assert accepted > 20


@pytest.mark.parametrize("family", FAMILIES)
def test_commands_leave_no_reference_cycles(node: Node, family: str) -> None:
    rng = Random(family)
    node.ask("TDIGEST.CREATE", "first")
    node.ask("TDIGEST.TRIMMED_MEAN", "first", 0, 1)  # An import may leave some.
    gc.collect()
    gc.disable()
    try:
        for _ in range(500):
            node.run(*map(str.encode, generate(rng, family)))
        assert gc.collect() == 0
    finally:
        gc.enable()


@pytest.mark.parametrize("family", ["BF", "CF"])
def test_chunks_restore_a_filter(node: Node, family: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(filters, "CHUNK_BYTES", 100)
    node.ask(f"{family}.INSERT", "source", "CAPACITY", 64, "ITEMS", *range(300))
    node.ask(f"{family}.INSERT", "other", "CAPACITY", 10_000, "ITEMS", "x")
    iterator, chunk = node.ask(f"{family}.SCANDUMP", "source", 0)
    while iterator:
        bad = [("copy", iterator, chunk[1:]), ("copy", iterator, b""), ("copy", iterator + 1, chunk)]
        for args in bad + [("other", iterator, chunk)] * (iterator > 1):
            assert node.error(f"{family}.LOADCHUNK", *args) in ("ERR received bad data", "ERR not found")
        assert node.ask(f"{family}.LOADCHUNK", "copy", iterator, chunk) == b"OK"
        iterator, chunk = node.ask(f"{family}.SCANDUMP", "source", iterator)
    assert node.ask("DUMP", "copy") == node.ask("DUMP", "source")


def test_empty_cuckoo_filter_has_no_chunks(node: Node) -> None:
    node.ask("CF.RESERVE", "k", 4)
    assert node.ask("CF.SCANDUMP", "k", 0) == [0, None]


@pytest.mark.parametrize(
    "request_",
    [
        "BF.RESERVE k 0.01 300000000",
        "CF.RESERVE k 200000000",
        "CMS.INITBYDIM k 9000000 5",
        "TOPK.RESERVE k 1 9000000 5 1",
    ],
)
def test_maxmemory_prevents_a_large_allocation(request_: str) -> None:
    node = Node()
    node.server.config.maxmemory = 100 << 20  # Unlike CONFIG SET, this does not start rejecting all writes.
    assert node.error(*request_.split()).startswith("OOM")


@pytest.mark.parametrize("create", ["BF.RESERVE key 0.01 4", "CF.RESERVE key 4 EXPANSION 2"])
def test_growth_beyond_maxmemory_changes_nothing(node: Node, create: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def check_memory(context: Context, size_bytes: int) -> None:
        if size_bytes > 40:
            raise CommandError("no memory", "OOM")

    monkeypatch.setattr(Context, "check_memory", check_memory)
    insert = create.split()[0].replace("RESERVE", "INSERT")
    node.ask(*create.split())
    assert node.ask(insert, "key", "ITEMS", "a", "b") == [1, 1]
    before = dump(node)
    assert node.error(insert, "key", "ITEMS", *range(200)).startswith("OOM")
    assert dump(node) == before


@pytest.mark.parametrize(("capacity", "expansion", "layers"), [(1, 1, 256), (5000, 32768, 1)])
def test_bloom_filter_stops_growing_at_its_limits(node: Node, capacity: int, expansion: int, layers: int) -> None:
    node.ask("BF.RESERVE", "key", "1e-9", capacity, "EXPANSION", expansion)
    assert str(node.ask("BF.MADD", "key", *range(capacity * layers + 1))[-1]) == "ERR Maximum expansions reached"
    assert node.ask("BF.INFO", "key", "FILTERS") == [layers]


def test_percentiles_of_an_exact_digest_fall_between_observations(node: Node) -> None:
    node.ask("TDIGEST.CREATE", "k", "COMPRESSION", 1000)
    node.ask("TDIGEST.ADD", "k", *range(1, 101))
    for percent in range(1, 100):
        fraction = str(percent / 100)
        assert float(node.ask("TDIGEST.TRIMMED_MEAN", "k", 0, fraction)) == (1 + percent) / 2
        assert float(node.ask("TDIGEST.TRIMMED_MEAN", "k", fraction, 1)) == (101 + percent) / 2
        assert float(node.ask("TDIGEST.QUANTILE", "k", fraction)[0]) == percent + 1
