"""Subkey notifications, `overwritten` and `type_changed`. The tables of commands were recorded from Redis 8.8."""

from types import SimpleNamespace

import hiredis
import pytest

from tests.support.node import Node


def listen(node: Node, letters: str) -> hiredis.Reader:
    node.ask("CONFIG", "SET", "notify-keyspace-events", letters)
    reader, subscriber = hiredis.Reader(encoding="ascii"), node.connect()
    subscriber.connection = SimpleNamespace(push=reader.feed, kind="normal", messages=())
    node.ask("PSUBSCRIBE", "*", client=subscriber)
    return reader


def messages(reader: hiredis.Reader) -> str:
    return " ".join(message[3] for message in iter(reader.gets, False))


@pytest.mark.parametrize("letters", ["KESTIV", *"KESTIV"])
def test_each_letter_enables_its_channel(node: Node, letters: str) -> None:
    reader = listen(node, letters + "h")
    node.ask("HSET", "k", "a", 1, "", 2)
    expected = [
        ("K", "__keyspace@0__:k", "hset"),
        ("E", "__keyevent@0__:hset", "k"),
        ("S", "__subkeyspace@0__:k", "hset|1:a,0:"),
        ("T", "__subkeyevent@0__:hset", "1:k|1:a,0:"),
        ("I", "__subkeyspaceitem@0__:k\na", "hset"),
        ("I", "__subkeyspaceitem@0__:k\n", "hset"),
        ("V", "__subkeyspaceevent@0__:hset|k", "1:a,0:"),
    ]
    assert [each[2:] for each in iter(reader.gets, False)] == [rest for letter, *rest in expected if letter in letters]


def test_item_channel_skips_keys_with_a_newline(node: Node) -> None:
    reader = listen(node, "IVh")
    node.ask("HSET", "k\n", "a", 1)
    assert messages(reader) == "1:a"


@pytest.mark.parametrize("letters", ["", "KEAnm", "STIVoc", "Aoc"])
def test_nothing_is_collected_without_a_channel_and_a_class(node: Node, letters: str) -> None:
    listen(node, "KSAoc")
    listen(node, letters)
    assert not node.server.keyspace.reports_subkeys
    assert not node.server.keyspace.reports_overwrites


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("HDEL h b n a a x", "hdel|1:b,1:a,1:x"),
        ("HMGET h y a x y", "hexpired|1:y,1:x"),
        ("HGETEX h EX 100 FIELDS 5 a y a x n", "hexpired|1:y,1:x hexpire|1:a,1:a"),
        ("HGETEX h PERSIST FIELDS 4 t y t a", "hexpired|1:y hpersist|1:t"),
        ("HGETDEL h FIELDS 4 a y a x", "hexpired|1:y,1:x hdel|1:a"),
        ("HSETEX h EX 100 FIELDS 3 a 1 a 2 x 3", "hset|1:a,1:a,1:x hexpire|1:a,1:a,1:x"),
        ("HSETEX h FNX FIELDS 2 x 1 y 3", "hexpired|1:x,1:y hset|1:x,1:y"),
        ("HINCRBY h x 1", "hexpired|1:x hincrby|1:x"),
        ("HSETNX h x 1", "hexpired|1:x hset|1:x"),
    ],
)
def test_hash_events_list_the_affected_fields(node: Node, command: str, expected: str) -> None:
    node.ask("HSET", "h", "a", 1, "b", 2, "x", 3, "y", 4, "t", 5)
    node.ask("HEXPIRE", "h", 100, "FIELDS", 1, "t")
    node.ask("HPEXPIRE", "h", 2, "FIELDS", 2, "x", "y")
    node.advance(10)
    reader = listen(node, "Sh")
    node.ask(*command.split())
    assert messages(reader) == expected


def test_active_expiry_lists_the_fields_before_the_key_is_deleted(node: Node) -> None:
    node.ask("HSETEX", "h", "PX", 10, "FIELDS", 2, "a", 1, "b", 2)
    reader = listen(node, "KSA")
    node.advance(20_000)
    node.reclaim()
    assert messages(reader) in ("hexpired hexpired|1:a,1:b del", "hexpired hexpired|1:b,1:a del")


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("SET s 1", "overwritten set"),
        ("SET l 1 EX 100", "overwritten type_changed set expire"),
        ("SET l 1 KEEPTTL", "overwritten type_changed set"),
        ("SET l 1 PXAT 1", "del"),
        ("MSET s 1 l 2", "overwritten set overwritten type_changed set"),
        ("INCRBYFLOAT s 1", "incrbyfloat"),
        ("RENAME s l", "new rename_from rename_to overwritten type_changed"),
        ("COPY s l REPLACE", "new copy_to overwritten type_changed"),
        ("SORT l STORE s", "overwritten type_changed sortstore"),
        ("BITOP NOT l s", "overwritten type_changed set"),
    ],
)
def test_overwrite_events_come_in_the_order_of_redis(node: Node, command: str, expected: str) -> None:
    node.ask("SET", "s", 1)
    node.ask("RPUSH", "l", 1)
    reader = listen(node, "KAnoc")
    node.ask(*command.split())
    assert messages(reader) == expected


def test_restore_does_not_overwrite_an_expired_key(node: Node) -> None:
    node.ask("SET", "s", 1, "PX", 1)
    payload, reader = node.ask("DUMP", "s"), listen(node, "KAnoc")
    node.advance(10)
    node.ask("RESTORE", "s", 0, payload, "REPLACE")
    assert messages(reader) == "expired new restore"
