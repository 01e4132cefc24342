"""CLUSTER SLOT-STATS. The expected values come from Valkey's tests."""

from typing import Any

import pytest
from pyredis_cluster.gossip.model.slots import key_slot

SLOT = key_slot(b"key")


def stats(connected: Any, *args: str | int) -> dict[int, dict[bytes, int]]:
    """Run CLUSTER SLOT-STATS and return each slot's fields, in reply order."""
    reply = connected.call("CLUSTER", "SLOT-STATS", *(args or ("SLOTSRANGE", 0, 16383)))
    return {slot: dict(zip(fields[::2], fields[1::2], strict=True)) for slot, fields in reply}


def used(connected: Any) -> dict[int, tuple[int, int]]:
    """Return (bytes in, bytes out) for each slot with activity, and reset the statistics."""
    found = {
        slot: (fields[b"network-bytes-in"], fields[b"network-bytes-out"])
        for slot, fields in stats(connected).items()
        if fields[b"network-bytes-in"] or fields[b"cpu-usec"]
    }
    connected.call("CONFIG", "RESETSTAT")
    return found


def test_only_key_counts_are_reported_by_default(connected: Any) -> None:
    connected.call("MSET", "{key}1", 1, "{key}2", 2)
    everything = stats(connected)
    assert len(everything) == 16384
    assert everything[SLOT] == {b"key-count": 2}
    assert not connected.server.dispatcher.observers
    assert [*stats(connected, "ORDERBY", "key-count", "LIMIT", 3).items()] == [
        (SLOT, {b"key-count": 2}),
        (0, {b"key-count": 0}),
        (1, {b"key-count": 0}),
    ]
    with_the_most = [*stats(connected, "ORDERBY", "key-count", "ASC")]
    assert with_the_most[-1] == SLOT


def test_network_bytes_cover_commands_transactions_and_scripts(connected: Any) -> None:
    connected.call("CONFIG", "SET", "cluster-slot-stats-enabled", "yes")
    connected.call("INFO")
    assert used(connected) == {}
    connected.call("SET", "key", "value")
    assert used(connected) == {SLOT: (33, 5)}
    for words in (("MULTI",), ("SET", "key", "value"), ("EXEC",)):
        connected.call(*words)
    assert used(connected) == {SLOT: (15 + 33 + 14, len(b"*1\r\n+OK\r\n"))}
    script = "return redis.call('get', KEYS[1])"
    connected.call("EVAL", script, 1, "key")
    assert [*used(connected)] == [SLOT]
    connected.call("MULTI")
    connected.call("DISCARD")
    connected.call("EVAL", "redis.call('get', 'a') redis.call('get', 'b')", 0)
    assert used(connected) == {}


def test_a_blocked_command_counts_once(connected: Any) -> None:
    connected.call("CONFIG", "SET", "cluster-slot-stats-enabled", "yes")
    other = connected.server.create_client()
    connected.server.dispatcher.run(other, [[b"BLPOP", b"key", b"0"]])
    connected.call("LPUSH", "key", "value")
    assert used(connected) == {SLOT: (31 + 35, 24 + 4)}


def test_orderby_sorts_slots_by_the_metric(connected: Any) -> None:
    assert "Unrecognized sort metric" in str(connected.call("CLUSTER", "SLOT-STATS", "ORDERBY", "cpu-usec"))
    connected.call("CONFIG", "SET", "cluster-slot-stats-enabled", "yes")
    connected.call("SET", "small", "x")
    connected.call("SET", "large", "x" * 1000)
    first, second = stats(connected, "ORDERBY", "network-bytes-in", "LIMIT", 2, "DESC")
    assert (first, second) == (key_slot(b"large"), key_slot(b"small"))


@pytest.mark.parametrize(
    ("words", "error"),
    [
        ("SLOTSRANGE 5 4", "Start slot number 5 is greater than end slot number 4"),
        ("SLOTSRANGE 0 16384", "Invalid or out of range slot"),
        ("ORDERBY key-count LIMIT 0", "Limit has to lie in between 1 and 16384 (maximum number of slots)."),
        ("ORDERBY key-count ASC DESC", "Multiple filters of the same type are disallowed."),
        ("ORDERBY key-count nonsense", "syntax error"),
        ("ORDERBY key-count LIMIT", "syntax error"),
        ("NONSENSE key-count", "unknown subcommand or wrong number of arguments for 'SLOT-STATS'. Try CLUSTER HELP."),
    ],
)
def test_errors_match_valkey(connected: Any, words: str, error: str) -> None:
    assert str(connected.call("CLUSTER", "SLOT-STATS", *words.split())) == f"ERR {error}"
