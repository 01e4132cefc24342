"""A node that caches admission decisions behaves exactly like one that checks every command."""

from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest
from pyredis_cluster.node.execution.dispatch import dispatcher
from pyredis_cluster.node.execution.dispatch.permits import find_permit, grant_permit
from pyredis_cluster.node.scripting import running

from tests.node.cluster.test_routing import HERE, HERE_SLOT, OTHER, THERE, ClusterNode
from tests.support.node import START_MS, Node, Recorder

KEYS = [HERE + "a", HERE + "a", HERE + "a", HERE + "b", "{b}a", THERE + "a"]
CALLS = (
    "GET $; get $; GET; SET $ 1; INCR $; DEL $ $; MGET $ $; MSET $ 1 $ 2; RENAME $ $; SINTERCARD 2 $ $; COPY $ $ DB 1;"
    "XREAD STREAMS $ 0; SORT $ STORE $; ZUNIONSTORE $ 1 $; PUBLISH $ m; SPUBLISH $ m; PING; SELECT 0; SELECT 1"
)
CLIENT_CHANGES = (
    "ASKING; READONLY; READWRITE; WATCH $; AUTH app x; AUTH app x; RESET; HELLO 3; CLIENT REPLY SKIP;"
    "CLIENT TRACKING ON OPTIN; CLIENT CACHING YES; CLIENT TRACKING OFF"
)
RULES = "~* &*; ~*a; %R~* ~*b; %W~* &*a; ~* -@write; ~* db=0; ~*b (~*a +get); ~[{]*a; ~* -select +select|0"
NODE_CHANGES = (
    f"CONFIG SET min-replicas-to-write 1; CLUSTER SETSLOT {HERE_SLOT} MIGRATING {OTHER}"
    + 3 * f"; CONFIG SET min-replicas-to-write 0; CLUSTER SETSLOT {HERE_SLOT} STABLE"
)
SHEBANGS = ["", "#!lua\n", "#!lua flags=no-writes\n", "#!lua flags=allow-cross-slot-keys\n"]


def requests(random: Random) -> Iterator[tuple[bool, list[str]]]:
    """Yield whether the operator or the application sends a request, and the request."""

    def choose(choices: str) -> list[str]:
        return [random.choice(KEYS) if word == "$" else word for word in random.choice(choices.split(";")).split()]

    for kind in random.choices(["call", "script", "multi", "client", "rules", "node"], [60, 30, 24, 8, 1, 2], k=5000):
        if kind == "script":
            script = random.choice(SHEBANGS) + "return redis.call(unpack(ARGV))"
            yield False, [*choose("EVAL; EVAL; EVAL_RO"), script, *choose("0; 1 $"), *choose(CALLS)]
        elif kind == "rules":
            yield True, ["ACL", "SETUSER", "app", "reset", "on", "nopass", "+@all", *choose(RULES)]
        elif kind == "node":
            yield random.random() < 0.5, choose(NODE_CHANGES)
        else:
            yield False, choose({"call": CALLS, "multi": "MULTI; EXEC; EXEC", "client": CLIENT_CHANGES}[kind])


def run(node: Node | ClusterNode, seed: int) -> tuple[list[object], int]:
    """Return the replies, journal and statistics of a random history, and how many of its requests had a permit."""
    server, recorder = node.server, Recorder()
    server.clock.freeze(START_MS)
    server.journal.subscribe(recorder)
    application, history, permitted = server.create_client(), [], 0
    for is_operator, words in requests(Random(seed)):
        client, args = node.client if is_operator else application, [*map(str.encode, words)]
        permitted += find_permit(client, args) is not None
        server.dispatcher.run(client, [args])
        history.append((args, bytes(client.out), client.flags))
        client.out.clear()
    if isinstance(node, ClusterNode):
        node.close()
    counts = [(each.name, each.calls, each.rejected, each.failed) for each in server.table.each()]
    return [*history, *recorder.commands, *counts], permitted


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("mode", ["standalone", "sharded", "unsharded"])
def test_permits_change_no_outcome(mode: str, seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def create_node(name: str) -> Node | ClusterNode:
        (tmp_path / name).mkdir()
        unsharded = {"cluster_unsharded_databases": "1"} if mode == "unsharded" else {}
        return Node() if mode == "standalone" else ClusterNode(tmp_path / name, cluster_databases="2", **unsharded)

    cached, permitted = run(create_node("cached"), seed)
    assert permitted > 500
    for module in (dispatcher, running):
        monkeypatch.setattr(module, "grant_permit", lambda *args: None)
    checked, permitted = run(create_node("checked"), seed)
    assert permitted == 0
    for found, expected in zip(cached, checked, strict=True):
        assert found == expected


@pytest.mark.parametrize(
    "rules", ["~a", "%R~a", "%W~a", "%R~a %W~b", "%R~* ~a", "%W~* %R~a", "~a ~1", "%R~a (~b +@all)", "~* db=0"]
)
def test_permit_allows_nothing_that_the_rules_deny(rules: str) -> None:
    node, random, allowed = Node(), Random(5), set()
    node.ask("ACL", "SETUSER", "app", "on", "nopass", "+@all", *rules.split())
    node.ask("AUTH", "app", "x")
    words = [b"a", b"b", b"1", b"2", b"GET", b"STORE", b"STREAMS", b"KEYS", b"DB", b""]
    for name, command in node.server.table.by_name.items():
        grant_permit(node.client, command, name)
        for _ in range(20):
            count = min(command.args_min + random.randrange(4), command.args_max)
            args = [name, *random.choices(words, [8, 2, 3, 1, 1, 1, 1, 1, 1, 1], k=count - 1)]
            if find_permit(node.client, args) is not None:
                assert node.client.user.denial(command, args, 0) is None, args
                allowed.add(command.name)
    assert rules != "~a" or {"get", "lmove", "evalsha", "mset", "xread"} <= allowed
