"""A long name that is stored once is not copied for each element of a value, and replays give the same data."""

from collections.abc import Iterable
from typing import Any

import pytest
from pyredis_cluster.node.execution.client import CLIENT_PRIMARY
from pyredis_cluster.node.execution.dispatch.replay import Replayer
from pyredis_cluster.node.storage.keyspace.digest import dataset_digest
from pyredis_cluster.node.storage.types.hash.operations import expire_due
from pyredis_cluster.node.storage.types.rewrite import rewrite_key

from tests.support.node import Node

pytestmark = pytest.mark.exhaustive

NAME_BYTES = 300_000
COPIES_MAX = 8
GROUPS = 30
MANY = range(1, 10_001)

STREAM = [f"XADD key {n} f v" for n in range(1, 601)]
GROUP = ["XGROUP CREATE key group 0", "XREADGROUP GROUP group consumer COUNT 40 STREAMS key >"]
VALUES = {
    "groups": STREAM + GROUP + [each.replace("group", f"g{n}") for n in range(GROUPS) for each in GROUP],
    "deleted": [*STREAM, *GROUP, "XTRIM key MAXLEN 550"],
    "producer": STREAM + [f"XADD key IDMP producer {n} * f v" for n in range(40)],
    "set": ["SADD key " + " ".join(f"m{n}" for n in MANY)],
    "list": ["RPUSH key " + " ".join(f"m{n}" for n in MANY)],
    "zset": ["ZADD key " + " ".join(f"{n} m{n}" for n in MANY)],
    "hash": [f"HSETEX key EX {1000 + n} FIELDS 1 f{n} v" for n in range(40)],
}
CASES = [
    *(
        ("groups", name, command)
        for name in ("key", "group")
        for command in (
            "XDELEX key DELREF IDS 2 1 7",
            "XACKDEL key g0 DELREF IDS 2 1 7",
            "XTRIM key DELREF MAXLEN 570",
            "XTRIM key DELREF MINID ~ 35",
            "XADD key DELREF MAXLEN 570 * f v",
            "XTRIM key ACKED MAXLEN 0",
        )
    ),
    ("deleted", "consumer", "XAUTOCLAIM key group other 0 0"),
    ("deleted", "consumer", "XCLAIM key group other 0 " + " ".join(map(str, range(1, 41))) + " LASTID 99"),
    ("producer", "producer", "XLEN key"),
    ("set", "key", "SPOP key 9000"),
    ("set", "sorted", "SORT key BY missing_* ALPHA STORE sorted"),
    ("list", "key", "LPOP key 5"),
    ("zset", "key", "ZPOPMIN key 5"),
    ("hash", "key", "HPERSIST key FIELDS 2 f1 f2"),
]


def describe_data(node: Node, key: bytes) -> tuple[object, ...]:
    """Return the digest, and the state of a stream that the digest omits."""
    digest = dataset_digest(node.server.keyspace)
    if node.ask("TYPE", key) != b"stream":
        return (digest,)
    groups = node.ask("XINFO", "GROUPS", key)
    pending = [node.ask("XPENDING", key, group[1]) for group in groups]
    return digest, node.ask("XINFO", "STREAM", key), [group[7] for group in groups], pending


@pytest.mark.parametrize(("value", "name", "command"), CASES, ids=lambda text: text[:32])
def test_long_names_are_not_repeated_for_each_element(make_node: Any, value: str, name: str, command: str) -> None:
    def expand(line: str) -> list[bytes]:
        return [long_name if word == name else word.encode() for word in line.split()]

    def replay(node: Node, commands: Iterable[list[bytes]]) -> None:
        node.client.flags |= CLIENT_PRIMARY
        Replayer(node.client, lambda reply, _: pytest.fail(repr(reply[:200]))).apply([*map(list, commands)])

    long_name = b"n" * NAME_BYTES
    primary, replica, restarted = make_node(), make_node(), make_node()
    for line in VALUES[value]:
        primary.ask(*(line.split() if name == "key" else expand(line)))
    [key] = expand("key")
    primary.ask("RENAME", "key", key)
    replay(replica, primary.recorder.commands)
    primary.recorder.commands.clear()

    primary.ask(*expand(command))
    database = primary.client.db
    rewritten = [
        args
        for each in database.keys()  # noqa: SIM118 - not a dict
        for args in rewrite_key(each, database.get_raw(each), database.expiry_ms(each))
    ]
    for node, commands in ((replica, primary.recorder.commands), (restarted, rewritten)):
        assert sum(len(word) for args in commands for word in args) < COPIES_MAX * NAME_BYTES
        replay(node, commands)
        assert describe_data(node, key) == describe_data(primary, key)


def test_active_expiry_does_not_repeat_a_long_key_for_each_batch(node: Node) -> None:
    fields = [word for n in range(2000) for word in (f"f{n}", "v")]
    node.ask("HSETEX", b"n" * NAME_BYTES, "PX", 10, "FIELDS", 2000, *fields)
    node.recorder.commands.clear()
    node.advance(1000)
    while expire_due(node.client.db, 20):
        pass
    assert node.ask("DBSIZE") == 0
    assert sum(len(word) for args in node.recorder.commands for word in args) < COPIES_MAX * NAME_BYTES


def test_alternating_samples_do_not_repeat_a_long_destination(node: Node) -> None:
    node.ask("TS.CREATE", "source")
    for destination in (b"short", b"n" * NAME_BYTES):
        node.ask("TS.CREATE", destination, "DUPLICATE_POLICY", "last")
        node.ask("TS.CREATERULE", "source", destination, "AGGREGATION", "sum", 1)
    node.recorder.commands.clear()
    node.run(b"TS.MADD", *b" ".join(b"source %d 1 short 1 1" % n for n in range(1, 50)).split())
    assert node.ask("TS.GET", "source")[0] == 49
    assert sum(len(word) for args in node.recorder.commands for word in args) < COPIES_MAX * NAME_BYTES
