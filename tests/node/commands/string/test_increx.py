"""INCREX: bounds, saturation and TTLs, following Valkey's incr.tcl."""

from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from tests.support.node import Node

INT64_MAX = (1 << 63) - 1


@pytest.mark.parametrize(
    ("before", "options", "reply"),
    [
        (None, "", [1, 1]),
        (None, "UBOUND 0", [0, 0]),
        (None, "LBOUND 5 SATURATE", [5, 5]),
        ("10", "BYINT 5 UBOUND 15", [15, 5]),
        ("10", "BYINT 5 UBOUND 12", [10, 0]),
        ("10", "BYINT 5 UBOUND 12 SATURATE", [12, 2]),
        ("10", "BYINT -5 LBOUND 20 SATURATE", [20, 10]),
        ("10", "BYINT -5 UBOUND 5", [5, -5]),
        (str(INT64_MAX), "", [INT64_MAX, 0]),
        (str(INT64_MAX - 7), "BYINT 10 SATURATE", [INT64_MAX, 7]),
        ("10", f"BYINT {INT64_MAX} UBOUND 100 SATURATE", [100, 90]),
        ("10", "BYFLOAT 5.5 UBOUND 12.5 SATURATE", [b"12.5", b"2.5"]),
        ("0.1", "BYFLOAT 0.2", [b"0.3", b"0.2"]),
        ("10", "BYFLOAT 1 UBOUND inf", [b"11", b"1"]),
        ("10", "NX", [10, 0]),
        (None, "XX", [0, 0]),
    ],
)
def test_results(node: Node, before: str | None, options: str, reply: list[int | bytes]) -> None:
    if before is not None:
        node.ask("SET", "k", before, "EX", 100)
    assert node.ask("INCREX", "k", *options.split()) == reply
    declined = reply[1] in (0, b"0")
    if before is None and declined:
        assert node.ask("EXISTS", "k") == 0
    else:
        assert node.ask("GET", "k") == str(reply[0] if isinstance(reply[0], int) else reply[0].decode()).encode()
        assert node.ask("TTL", "k") == (-1 if before is None else 100)


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ("BYINT 1 BYFLOAT 1", "ERR syntax error"),
        ("PERSIST ENX", "ERR syntax error"),
        ("ENX", "ERR ENX flag requires an expiration"),
        ("LBOUND 2 UBOUND 1", "ERR LBOUND can't be greater than UBOUND"),
        ("LBOUND 1.5", "ERR LBOUND is not an integer or out of range"),
        ("BYFLOAT x", "ERR Increment is not a valid float"),
        ("BYFLOAT inf", "ERR BYFLOAT increment cannot be Infinity"),
        ("EX 0", "ERR invalid expire time in 'increx' command"),
        (f"BYINT 0 UBOUND -{INT64_MAX} SATURATE", "ERR applied increment would overflow"),
    ],
)
def test_errors(node: Node, options: str, error: str) -> None:
    node.ask("SET", "k", INT64_MAX)
    assert node.error("INCREX", "k", *options.split()) == error


def test_ttl_options(node: Node) -> None:
    now_ms = node.server.clock.unix_ms
    node.ask("INCREX", "k", "EX", 100)
    assert node.ask("TTL", "k") == 100
    node.ask("INCREX", "k", "EX", 500, "ENX")
    assert node.ask("TTL", "k") == 100
    node.ask("INCREX", "k", "PERSIST")
    assert node.ask("TTL", "k") == -1
    node.ask("INCREX", "k", "BYINT", 5, "UBOUND", 5, "EX", 100)
    assert node.ask("TTL", "k") == -1
    assert node.ask("INCREX", "k", "EXAT", 1) == [4, 1]
    assert node.ask("EXISTS", "k") == 0
    assert node.ask("INCREX", "k", "EXAT", 1) == [1, 1]
    assert node.propagated() == [
        [b"SET", b"k", b"1", b"PXAT", b"%d" % (now_ms + 100_000)],
        [b"SET", b"k", b"2", b"KEEPTTL"],
        [b"SET", b"k", b"3"],
        [b"DEL", b"k"],
    ]
