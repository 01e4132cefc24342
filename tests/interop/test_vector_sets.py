"""Differential tests of vector sets against Redis 8.8: generated commands and filters, and Redis's payloads."""

from collections.abc import Iterator
from contextlib import suppress
from random import Random
from typing import Any

import pytest
from pyredis_cluster.client.transport.connection import Connection
from pyredis_cluster.node.storage.types.payload import seal, unseal

from tests.node.modules.builtin.vectors.generator import KEYS, generate_attributes, generate_command, generate_filter
from tests.support.processes import Processes

pytestmark = pytest.mark.requires("redis-8")

Links = tuple[Connection, Connection]


@pytest.fixture(scope="module")
def ports(module_processes: Processes) -> tuple[int, int]:
    return module_processes.node().port, module_processes.redis_8().port


@pytest.fixture
def links(ports: tuple[int, int]) -> Iterator[Links]:
    with Connection("127.0.0.1", ports[0]) as ours, Connection("127.0.0.1", ports[1]) as theirs:
        ask((ours, theirs), "FLUSHALL")
        yield ours, theirs


def ask(links: tuple[Connection, ...], *args: Any) -> list[Any]:
    return [link.pipeline([args])[0] for link in links]


def flatten(reply: Any) -> Iterator[Any]:
    """Yield the type and the value of each part."""
    yield type(reply).__name__
    if isinstance(reply, list | tuple | dict):
        for item in reply.items() if isinstance(reply, dict) else reply:
            yield from flatten(item)
    else:
        with suppress(TypeError, ValueError):
            reply = float(reply)
        yield reply


def comparable(args: list[bytes], reply: Any) -> Any:
    """Remove what depends on the graph, on chance or on the order of nearly equal scores."""
    if isinstance(reply, Exception):
        return "error" if args[0] == b"VLINKS" else str(reply).lower().partition("near:")[0]
    if not isinstance(reply, list | dict):
        return type(reply).__name__ if args[0] == b"VRANDMEMBER" else reply
    if args[0] == b"VINFO":
        return [*reply.items()][:5] if isinstance(reply, dict) else reply[:10]
    if args[0] == b"VLINKS":
        return type(reply[-1]).__name__
    if args[0] == b"VRANDMEMBER" or b"COUNT" in args:
        return len(reply)
    if args[0] == b"VSIM" and isinstance(reply, list):
        return sorted(zip(*[iter(reply)] * (1 + (b"WITHSCORES" in args) + (b"WITHATTRIBS" in args)), strict=True))
    if args[0] == b"VEMB" and reply[0] == b"f32":
        return [reply[0], memoryview(reply[1]).cast("f").tolist(), *reply[2:]]
    return dict(sorted(reply.items())) if isinstance(reply, dict) else reply


@pytest.mark.parametrize("protocol", [2, 3])
def test_generated_commands(links: Links, protocol: int) -> None:
    rng = Random(protocol)
    ask(links, "HELLO", protocol)
    ask(links, "SET", "string", "x")
    for _ in range(4000):
        args = generate_command(rng) if rng.random() < 0.99 else [b"DEL", rng.choice([*KEYS][:-1]).encode()]
        ours, theirs = ([*flatten(comparable(args, reply))] for reply in ask(links, *args))
        assert ours == pytest.approx(theirs, abs=0.01 if args[0] == b"VSIM" else 1e-5), args


def test_generated_filters(links: Links) -> None:
    rng = Random(1)
    for number in range(40):
        ask(links, "VADD", "k", "VALUES", 2, 20, number, number, "NOQUANT", "SETATTR", generate_attributes(rng))
    for _ in range(2000):
        expression = generate_filter(rng)
        ours, theirs = ask(links, "VSIM", "k", "ELE", 0, "COUNT", 20, "TRUTH", "FILTER", expression)
        assert ours == theirs, expression


@pytest.mark.parametrize("reduce", [(), ("REDUCE", 37)])
@pytest.mark.parametrize("quantization", ["NOQUANT", "Q8", "BIN"])
def test_payload_of_redis_is_converted(links: Links, quantization: str, reduce: tuple[Any, ...]) -> None:
    rng = Random(1)
    for number in range(100):
        vector = ("VALUES", 100, *(rng.gauss(0, 1) for _ in range(100)))
        attributes = ("SETATTR", generate_attributes(rng)) if number % 2 and quantization != "BIN" else ()
        ask(links, "VADD", "k", *reduce, *vector, number, quantization, "M", 300, *attributes)
    ours, theirs = ask(links, "DUMP", "k")
    assert isinstance(ask(links, "RESTORE", "copy", 0, ours)[1], Exception)
    assert ask(links, "RESTORE", "k", 0, theirs, "REPLACE") == [b"OK", b"OK"]
    assert reduce or ask(links, "DUMP", "k")[0] == ours
    for args in [
        ("VSIM", "k", *vector, "COUNT", 1, "WITHATTRIBS"),
        *(("VEMB", "k", each, "RAW") for each in range(100)),
    ]:
        first, second = ask(links, *args)
        assert first == second

    for _ in range(20):
        corrupt = bytearray(unseal(theirs))
        corrupt[rng.randrange(10, rng.choice([30, 600]))] = rng.randrange(256)
        [reply] = ask(links[:1], "RESTORE", "k", 0, seal(bytes(corrupt)), "REPLACE")
        assert "server's log" not in str([reply, ask(links[:1], "VSIM", "k", *vector)])
