"""Module commands are atomic, respect the caller's permissions, and leave replicas identical."""

import logging
from pathlib import Path
from random import Random

import pytest
from pyredis_cluster.modules import Value
from pyredis_cluster.node.execution.client import CLIENT_PRIMARY
from pyredis_cluster.node.execution.dispatch.replay import PartialTransactionError, Replayer, ReplayError
from pyredis_cluster.node.storage.keyspace.digest import dataset_digest

from tests.node.modules.conftest import SAMPLE
from tests.support.node import Node, served, wait

FAULTS = ("", "", "crash", "exit", "unencodable", "reject", "surrogate", "return")


def replay(source: Node, target: Node) -> None:
    """Apply the journal as a replica does, except that any failed command fails the test."""
    client = target.connect()
    client.flags |= CLIENT_PRIMARY
    commands, source.recorder.commands = source.recorder.commands, []
    Replayer(client, lambda reply, name: pytest.fail(f"{name}: {reply!r}")).apply(commands)


def random_request(rng: Random) -> list[str]:
    key, other = rng.choices(["a", "b", "{w}atched:1", "{w}atched:crash"], k=2)
    calls = [
        "INCR $",
        "DEL $",
        "TALLY.RANDOM $",
        "PEXPIRE $ 50",
        f"RENAME $ {other}",
        "SPOP s",
        "SADD s 1 2 3",
        "crash",
    ]
    return rng.choice(
        [
            ["TALLY.ADD", key, "2", rng.choice([*FAULTS, "damage"]), rng.choice(FAULTS)],
            # An in-place command must not raise CommandError between a change and `set`.
            ["TALLY.ADD-IN-PLACE", key, "3", rng.choice([*FAULTS[:5], "damage"]), rng.choice(FAULTS)],
            ["TALLY.RANDOM", key],
            ["TALLY.GET", key],
            ["TALLY.DEL", key],
            ["SAMPLE.WRITE", key, *rng.choices(calls, k=3)],
            ["SAMPLE.READ", key, *rng.choices(calls, k=2)],
            ["PEXPIRE", key, "50"],
            ["SET", key, "1"],
        ]
    )


@pytest.mark.allow_internal_errors("module")
@pytest.mark.parametrize("seed", range(3))
def test_replica_stays_identical_whatever_a_command_does(node: Node, seed: int) -> None:
    rng, replica = Random(seed), Node(SAMPLE)
    logging.disable()
    try:
        for _ in range(700):
            requests = [random_request(rng) for _ in range(rng.choice([1, 1, 3]))]
            if rng.random() < 0.2:
                requests = [["EVAL", "return redis.pcall(unpack(ARGV))", "0", *each] for each in requests]
            for args in [["MULTI"], *requests, ["EXEC"]] if len(requests) > 1 else requests:
                node.ask(*args)
            node.advance(rng.randrange(20))
            replay(node, replica)
            assert dataset_digest(replica.server.keyspace) == dataset_digest(node.server.keyspace), requests
            expiries = [
                {key: each.client.db.expiry_ms(key) for key in each.client.db.expires} for each in (node, replica)
            ]
            assert expiries[0] == expiries[1]
    finally:
        logging.disable(logging.NOTSET)


def test_effects_form_one_transaction(node: Node) -> None:
    assert node.ask("SAMPLE.WRITE", "k", "INCR $", "GET $", "INCR $") == [1, b"1", 2]
    assert node.recorder.commands == [[b"MULTI"], [b"INCR", b"k"], [b"INCR", b"k"], [b"EXEC"]]


def test_in_place_command_is_replicated_as_sent(node: Node) -> None:
    assert node.ask("TALLY.ADD-IN-PLACE", "k", 2) == 2
    assert node.propagated() == [[b"TALLY.ADD-IN-PLACE", b"k", b"2"]]


@pytest.mark.allow_internal_errors("RuntimeError")
@pytest.mark.parametrize("command", ["TALLY.ADD", "TALLY.ADD-IN-PLACE"])
def test_exception_is_logged_and_its_message_is_not_sent(
    node: Node, command: str, caplog: pytest.LogCaptureFixture
) -> None:
    assert (
        node.error(command, "k", 1, "crash")
        == f"ERR internal error: '{command.lower()}' raised RuntimeError, see the server's log"
    )
    assert "RuntimeError: secret" in caplog.text
    assert "sample.py" in caplog.text
    assert node.error(command, "k", 1, "reject") == "NOPE rejected"
    assert f"cmdstat_{command.lower()}:calls=2".encode() in node.ask("INFO", "commandstats")


def test_error_never_makes_a_client_repeat_a_write(node: Node) -> None:
    assert node.error("SAMPLE.WRITE", "k", "INCR $", "retry") == "ERR TRYAGAIN later"
    for command in ("TALLY.ADD", "TALLY.ADD-IN-PLACE"):
        assert node.error(command, "tally", 1, "", "return") == "ERR TRYAGAIN later"


def test_keys_never_share_an_object(node: Node) -> None:
    for args in (["TALLY.INCR", "a"], ["TALLY.COPY", "a", "b"], ["TALLY.ADD-IN-PLACE", "a", 1]):
        node.ask(*args)
    assert node.ask("TALLY.GET", "b") == 1


def test_huge_key_count_is_an_error(node: Node) -> None:
    node.ask("ACL", "SETUSER", "default", "resetkeys", "~a*")
    assert "invalid numkeys" in node.error("CMS.MERGE", "a", "9" * 5000, "a")


@pytest.mark.allow_internal_errors("RuntimeError")
def test_value_changes_only_when_it_is_set(node: Node) -> None:
    node.ask("TALLY.INCR", "k", 5)
    node.ask("EXPIRE", "k", 100)
    node.error("TALLY.ADD", "k", 1, "crash")
    assert [node.ask("TALLY.GET", "k") for _ in range(2)] == [5, 5]
    assert (node.ask("TALLY.INCR", "k"), node.ask("TTL", "k"), node.ask("TYPE", "k")) == (6, 100, b"Tally")


@pytest.mark.parametrize("command", ["TALLY.ADD", "TALLY.ADD-IN-PLACE"])
def test_write_fails_watch_and_emits_its_event(node: Node, command: str, monkeypatch: pytest.MonkeyPatch) -> None:
    events: list[bytes] = []
    recorder = type("Recorder", (), {"publish": lambda self, channel, message, subject: events.append(message)})
    monkeypatch.setattr(node.server.keyspace_events, "_pubsub", recorder())
    node.ask("CONFIG", "SET", "notify-keyspace-events", "Kd")
    for _ in range(2):
        node.ask("WATCH", "k")
        node.ask(command, "k", 1, client=node.connect())
        assert [node.ask("MULTI"), node.ask("EXEC")] == [b"OK", None]
    assert events == [command.lower().encode()] * 2


@pytest.mark.parametrize(
    ("request_", "error"),
    [
        (["SAMPLE.READ", "k", "SET $ 1"], "ERR 'sample.read' is read-only, so it cannot call 'set'"),
        (["SAMPLE.READ", "k", "TALLY.INCR $"], "ERR 'sample.read' is read-only"),
        (["SAMPLE.WRITE", "k", "MULTI"], "ERR A module cannot call 'multi'"),
        (["SAMPLE.WRITE", "k", "EVAL 1 0"], "ERR A module cannot call 'eval'"),
        (["SAMPLE.WRITE", "k", "GET"], "ERR wrong number of arguments for 'get'"),
        (["SAMPLE.WRITE", "k", "NOTHING"], "ERR unknown command"),
        (["SAMPLE.WRITE", "k", "INCRBY $ x"], "ERR value is not an integer"),
        (["SAMPLE.RECURSE"], "ERR Calls between module commands are nested too deeply"),
        (["EVAL_RO", "return redis.call('TALLY.INCR', 'k')", "0"], "ERR Write commands are not allowed"),
    ],
)
def test_rejected_call_changes_nothing(node: Node, request_: list[str], error: str) -> None:
    assert node.error(*request_).startswith(error)
    assert node.ask("DBSIZE") == 0


@pytest.mark.allow_internal_errors("RuntimeError")
@pytest.mark.parametrize("method", ["call", "get", "set", "delete"])
@pytest.mark.parametrize("is_same_client", [False, True])
def test_context_and_key_expire_with_their_command(node: Node, method: str, is_same_client: bool) -> None:
    node.ask("TALLY.INCR", "k")
    node.ask("SAMPLE.KEEP", "k", client=node.client if is_same_client else node.connect())
    assert "raised RuntimeError" in node.error("SAMPLE.REUSE", method)
    assert node.ask("TALLY.GET", "k") == 1


def test_call_reports_a_reply_that_is_out_of_range(node: Node) -> None:
    assert "The command ran, but" in node.error("SAMPLE.WRITE", "k", "INCREX $ BYFLOAT 1e400")
    assert node.ask("EXISTS", "k") == 1


def test_call_does_not_block_and_wakes_others_afterwards(node: Node) -> None:
    blocked = wait(node, "BLPOP", "k", "0")
    assert node.ask("SAMPLE.WRITE", "k", "BLPOP $ 0", "RPUSH $ a b", "LPOP $") == [None, 2, b"a"]
    assert served(blocked) == [b"k", b"b"]


@pytest.mark.parametrize(
    ("rules", "request_"),
    [
        ("~* +@all -incr", ["SAMPLE.WRITE", "k", "INCR $"]),
        ("~k +@all", ["SAMPLE.WRITE", "k", "INCR other"]),
        ("~k +@all", ["SAMPLE.WRITE", "k", "TALLY.INCR other"]),
        ("~k +@all", ["EVAL", "return redis.call('SAMPLE.READ', 'k', 'GET other')", "0"]),
        ("%R~* +@all", ["TALLY.INCR", "k"]),
        ("%W~* +@all", ["TALLY.INCR", "k"]),
        ("~* +@all -@write", ["TALLY.INCR", "k"]),
        ("~* +@all -@sample", ["TALLY.GET", "k"]),
        ("~* +@all -sample.info", ["SAMPLE.INFO", "TOUCH", "k"]),
        ("~* +@all -@sample", ["SAMPLE.INFO", "TOUCH", "k"]),
    ],
)
def test_caller_needs_permission(node: Node, rules: str, request_: list[str]) -> None:
    node.ask("ACL", "SETUSER", "user", "on", "nopass", *rules.split())
    node.ask("AUTH", "user", "")
    assert node.error(*request_).startswith("NOPERM")
    assert len(node.client.db) == 0


def test_only_freeing_and_reading_commands_run_above_maxmemory(node: Node) -> None:
    node.ask("TALLY.INCR", "k")
    node.ask("CONFIG", "SET", "maxmemory", 1)
    node.server.allocated.enable(lambda: 0)
    node.server.eviction.check_limit()
    assert node.error("TALLY.INCR", "k").startswith("OOM")
    assert (node.ask("TALLY.GET", "k"), node.ask("TALLY.DEL", "k")) == (1, 1)


@pytest.mark.parametrize(
    ("call", "reason"),
    [
        ("TALLY.ADD-IN-PLACE k 1", r"no loaded module has the command 'TALLY\.ADD-IN-PLACE'"),
        *((call, "more databases") for call in ("SELECT 9", "MOVE from 9", "COPY from k DB 9", "SWAPDB 1 9")),
    ],
)
def test_replay_stops_before_a_transaction_that_it_cannot_apply(node: Node, call: str, reason: str) -> None:
    journal = ("SET before 1", "MULTI", "DECR from", call, "INCR to", "EXEC")
    node.recorder.commands = [each.encode().split() for each in journal]
    with pytest.raises(ReplayError, match=reason):
        replay(node, replica := Node(databases="2"))
    assert replica.ask("KEYS", "*") == [b"before"]


def events(node: Node) -> list[str]:
    return [each.decode() for each in node.ask("LRANGE", "{w}events", 0, -1)]


@pytest.mark.allow_internal_errors("RuntimeError")
def test_listener_runs_after_the_transaction_with_all_permissions(node: Node) -> None:
    node.ask("ACL", "SETUSER", "default", "-rpush")
    for args in (["MULTI"], ["SET", "{w}atched:1", 1], ["LLEN", "{w}events"], ["DEL", "{w}atched:1"], ["SET", "k", 1]):
        node.ask(*args)
    assert node.ask("EXEC") == [b"OK", 0, 1, b"OK"]
    node.ask("TALLY.INCR", "{w}atched:crash")
    node.ask("LPUSH", "{w}atched:list", 1)
    assert events(node) == ["set {w}atched:1", "del {w}atched:1", "tally.incr {w}atched:crash"]


def test_listener_ignores_its_own_writes_and_the_checkpoints_of_an_import(tmp_path: Path) -> None:
    (path := tmp_path / "everything.py").write_text(
        "from pyredis_cluster.modules import Module\n"
        "module = Module('everything')\n"
        "module.listener()(lambda context, event, key: context.call('RPUSH', 'keys', key))"
    )
    node = Node(str(path))
    node.ask("MSET", "pyredis-import:{1}", 1, "k", 1)
    assert node.ask("LRANGE", "keys", 0, -1) == [b"k"]


def test_next_user_does_not_inherit_no_listeners(node: Node) -> None:
    node.ask("ACL", "SETUSER", "writer", "on", "nopass", "~*", "+set")
    client = node.connect()
    for command in ("CLIENT NO-LISTENERS ON", "AUTH writer any", "SET {w}atched:1 1"):
        assert node.ask(*command.split(), client=client) == b"OK"
    assert events(node) == ["set {w}atched:1"]


def test_admin_can_hide_writes_from_listeners(node: Node) -> None:
    node.ask("CLIENT", "NO-LISTENERS", "ON")
    node.ask("SET", "{w}atched:1", 1)
    node.ask("EVAL", "redis.call('SAMPLE.WRITE', '{w}atched:2', 'SET $ 1')", 0)
    node.ask("RESET")
    node.ask("SET", "{w}atched:3", 1)
    assert events(node) == ["set {w}atched:3"]
    node.ask("ACL", "SETUSER", "default", "-@admin")
    assert node.error("CLIENT", "NO-LISTENERS", "ON").startswith("NOPERM")


@pytest.mark.parametrize("hides_writes", ["OFF", "ON"])
@pytest.mark.parametrize("command", ["", "GET", "DEL"])
def test_listener_sees_expiry_before_the_next_command(node: Node, command: str, hides_writes: str, plane: str) -> None:
    node.ask("SET", "{w}atched:1", 1, "PX", 1)
    node.ask("CLIENT", "NO-LISTENERS", hides_writes)
    node.advance(2)
    node.propagated()
    if command:
        node.ask(command, "{w}atched:1")
    else:
        node.reclaim()
    assert [args[0] for args in node.propagated()] == [b"DEL", b"RPUSH", b"SET"]
    assert events(node) == ["set {w}atched:1", "expired {w}atched:1"]


def test_listener_of_an_eviction_does_not_get_a_failed_command_replicated(node: Node) -> None:
    node.ask("SET", "{w}atched:1", 1, "EX", 100)
    node.server.allocated.measure = lambda: 2000 * len(node.client.db.expires)
    node.ask("CONFIG", "SET", "maxmemory-policy", "volatile-ttl", "maxmemory", 1999)
    node.propagated()
    assert node.error("INCR", "{w}events").startswith("WRONGTYPE")
    assert [args[0] for args in node.propagated()] == [b"DEL", b"RPUSH", b"SET"]


def test_listener_waits_for_the_end_of_a_pause(node: Node) -> None:
    for args in (["MULTI"], ["SET", "{w}atched:1", 1], ["CLIENT", "PAUSE", 1000, "WRITE"], ["EXEC"]):
        node.ask(*args)
    assert events(node) == []
    node.ask("CLIENT", "UNPAUSE")
    node.server.blocking.on_time_slice()
    assert events(node) == ["set {w}atched:1"]


@pytest.mark.parametrize("name", ["exec", "select", "move", "swapdb", "publish", "subscribe", "reset"])
def test_subcommand_is_not_mistaken_for_the_command_of_that_name(tmp_path: Path, name: str) -> None:
    (path := tmp_path / f"jobs_{name}.py").write_text(
        f"from pyredis_cluster.modules import Module\nmodule = Module('jobs')\nmodule.command('jobs {name}')(lambda: 1)"
    )
    node = Node(str(path))
    node.ask("ACL", "SETUSER", "default", "resetchannels", "db=0")
    assert node.ask("JOBS", name) == 1
    node.ask("MULTI")
    assert node.error("JOBS", name, "extra").startswith("ERR wrong number")
    assert node.ask("SET", "k", 1) == b"QUEUED"


def test_value_larger_than_maxmemory_is_not_stored(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Value, "size_bytes", lambda value: 2 << 40)
    node.ask("CONFIG", "SET", "maxmemory", 1 << 40)
    assert node.error("TALLY.INCR", "k").startswith("OOM")
    assert node.ask("DBSIZE") == 0


@pytest.mark.allow_internal_errors("RuntimeError")
@pytest.mark.parametrize("is_read_only", ["yes", "no"])
def test_command_that_fails_on_a_replica_counts_as_partly_applied(is_read_only: str) -> None:
    replica = Node(SAMPLE, replica_read_only=is_read_only)
    replica.server.replication.follow("127.0.0.1", 1, connect=False)
    with pytest.raises(PartialTransactionError):
        replica.server.replication.link._stream.apply([[b"TALLY.ADD-IN-PLACE", b"k", b"1", b"crash"]])
