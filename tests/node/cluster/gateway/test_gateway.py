"""Replies, transactions and rejections through the gateway of a stable cluster."""

import socket
import struct

import pytest
import redis
from pyredis_cluster.local.ports import GATEWAY_PORT_OFFSET

from tests.support.processes import wait_until

from .support import CLOSED, Deployment, codes, info, wait_until_blocked


def test_alternating_shards_get_one_reply_each_in_order(gateway: Deployment) -> None:
    assert gateway.cluster.primary_for("b") is gateway.cluster.primary_for("", 1) is gateway.near
    assert gateway.cluster.primary_for("a") is gateway.cluster.primary_for("", 2) is gateway.far
    client = gateway.connect("MSET a A b B")
    assert client.pipeline("GET b", "GET a", "GET b", "GET a") == ["B", "A", "B", "A"]
    assert client.call("ECHO end") == "end"


def test_long_redis_py_pipeline_returns_each_keys_own_value(gateway: Deployment) -> None:
    keys = [b"key:%d" % number for number in range(5000)]
    for database in (0, 1, 2):
        with redis.Redis(port=gateway.port, db=database) as client, client.pipeline(transaction=False) as pipeline:
            client.mset({key: key for key in keys})
            for key in keys:
                pipeline.get(key)
            assert pipeline.execute() == keys


@pytest.mark.parametrize("protocol", [2, 3])
def test_split_module_commands_reply_as_in_an_unsharded_database(gateway: Deployment, protocol: int) -> None:
    commands = [
        *(f"JSON.SET {key} $ [{number}]" for number, key in enumerate(("a", "b", "{a}2"))),
        *(f"TS.CREATE {key}" for key in ("{a}t", "{b}t")),
        *(f"JSON.MGET a b none {{b}}t {{a}}2 a {path}" for path in ("$[0]", ".", ".none", "$[")),
        "TS.MADD {a}t 1 1 {b}t 2 2 none 3 3 {a}t 4 4 b 5 5 {b}t x 6 {a}t 1 7 {b}t 8 8",
        *("TS.MADD {a}t 9 9 {b}t 9", "TS.RANGE {a}t - +", "TS.RANGE {b}t - +"),
    ]
    sharded, unsharded = (gateway.connect(f"HELLO {protocol}", f"SELECT {database}") for database in (0, 1))
    assert repr(sharded.pipeline(*commands)) == repr(unsharded.pipeline(*commands))
    assert all(remedy in sharded.call("RENAME a b") for remedy in ("CROSSSLOT", "/1", "hash tag", "--standalone"))


def test_write_does_not_overtake_an_earlier_one_on_another_shard(gateway: Deployment) -> None:
    client = gateway.connect()
    gateway.far.call("CLIENT", "PAUSE", 60_000, "WRITE")
    client.send("SET a data", "SET b ready")
    wait_until_blocked(gateway.far)
    assert gateway.connect().call("GET b") is None
    gateway.far.call("CLIENT", "UNPAUSE")
    assert [client.read(), client.read()] == ["OK", "OK"]


def test_script_errors_never_cause_a_retry(gateway: Deployment) -> None:
    client = gateway.connect()
    moved = f"15495 127.0.0.1:{gateway.far.port}"
    errors = ["TRYAGAIN x", f"MOVED {moved}", f"ASK {moved}", "CLUSTERDOWN x", "LOADING x", "READONLY x"]
    for runs, error in enumerate(errors, 1):
        script = f"redis.call('INCR', KEYS[1]) return redis.error_reply('{error}')"
        assert client.pipeline(f'EVAL "{script}" 1 a', "GET a") == [f"-{error}", str(runs)]


def test_multi_key_and_keyspace_commands_cover_all_shards(gateway: Deployment) -> None:
    keys = sorted(b"key:%d" % number for number in range(50))
    with redis.Redis(port=gateway.port) as client:
        assert client.mset({key: key for key in keys})
        assert client.mget(*keys, "none") == [*keys, None]
        assert client.dbsize() == client.exists(*keys) == 50
        assert sorted(client.keys("key:*")) == sorted(client.scan_iter(count=7)) == keys
        assert client.randomkey() in keys
        assert client.delete(*keys[:20], "none") == 20
        assert client.flushdb()
        assert client.dbsize() == 0


def test_unsharded_database_allows_any_keys_together(gateway: Deployment) -> None:
    client = gateway.connect("SELECT 2", "RPUSH a 3 1 2", "MSET w1 9 w2 8 w3 7")
    assert client.pipeline("SORT a BY w*", "RENAME a b", "BLPOP none b 1") == [["3", "2", "1"], "OK", ["b", "3"]]
    assert client.pipeline("WATCH w1 w3", "MULTI", "INCR w2", "DBSIZE", "EXEC")[-1] == [9, 4]
    assert info(gateway.far, "keyspace").keys() == {"db2"}


def test_discarded_flushall_has_no_effect(gateway: Deployment) -> None:
    client = gateway.connect("MSET a 1 b 2")
    assert codes(client.pipeline("SELECT 1", "MULTI", "FLUSHALL", "DISCARD")) == ["OK", "OK", "-ERR", "OK"]
    assert gateway.connect().call("MGET a b") == ["1", "2"]


def test_info_in_a_transaction_gets_three_replies(gateway: Deployment) -> None:
    for database in (0, 1, 2):
        client = gateway.connect(f"SELECT {database}")
        ok, queued, [text], end = client.pipeline("MULTI", "INFO", "EXEC", "ECHO end")
        assert (ok, queued, end) == ("OK", "QUEUED", "end")
        assert "redis_mode:standalone" in text and "cluster_enabled:0" in text


def test_rejected_command_aborts_the_transaction(gateway: Deployment) -> None:
    client = gateway.connect()
    for command in ("SELECT 2", "SET b 1", "KEYS *", "SWAPDB 1 2", "CLUSTER INFO", "SUBSCRIBE c", "ACL SETUSER u"):
        replies = client.pipeline("MULTI", "SET a 1", command, "SET {a}k 1", "EXEC", "DBSIZE")
        assert replies[2].startswith("-")
        assert codes(replies[3:]) == ["QUEUED", "-EXECABORT", 0]
    assert info(gateway.far, "keyspace") == {}


def test_watch_on_another_shard_aborts_and_is_forgotten(gateway: Deployment) -> None:
    client = gateway.connect("WATCH a")
    assert codes(client.pipeline("MULTI", "SET b 1", "EXEC", "GET b"))[2:] == ["-EXECABORT", None]
    assert client.pipeline("SET a 1", "MULTI", "INCR a", "EXEC")[-1] == [2]


def test_watch_still_applies_when_exec_is_retried(gateway: Deployment) -> None:
    client = gateway.connect("WATCH a", "SET a changed")
    gateway.far.fail_next("EXEC", "LOADING wait")
    assert client.pipeline("MULTI", "SET a lost", "EXEC", "GET a")[2:] == [None, "changed"]


def test_split_write_is_rejected_before_any_part_runs(gateway: Deployment) -> None:
    admin = gateway.connect("ACL SETUSER limited on >pw ~a +@all")
    assert codes(gateway.connect("AUTH limited pw").pipeline("MSET a 1 b 2", "DEL a b")) == ["-NOPERM"] * 2
    for node in (gateway.near, gateway.far):
        node.fill_memory()
        assert admin.call("MSET a 1 b 2").startswith("-OOM")
        node.fill_memory(full=False)
    assert admin.call("DBSIZE") == 0


def test_script_cannot_mistake_a_shard_for_the_database(gateway: Deployment) -> None:
    client = gateway.connect("MSET a 1 b 2")
    for call in ("'DBSIZE'", "'KEYS', '*'", "'SCAN', 0", "'FLUSHDB'", "'FLUSHALL'"):
        assert "not supported in a script" in client.call(f'EVAL "return redis.call({call})" 1 a')
    assert client.call("DBSIZE") == 2


def test_shard_channels_work_on_any_shard(gateway: Deployment) -> None:
    subscriber, publisher = gateway.connect(), gateway.connect("SELECT 1")
    assert subscriber.pipeline("SSUBSCRIBE a", "SSUBSCRIBE b") == [["ssubscribe", "a", 1], ["ssubscribe", "b", 2]]
    for channel in "ab":
        assert publisher.call(f"SPUBLISH {channel} hello") == 1
        assert subscriber.read() == ["smessage", channel, "hello"]


def test_message_published_anywhere_arrives_once(gateway: Deployment) -> None:
    direct = gateway.connect("SUBSCRIBE news", port=gateway.far.port)
    subscriber = gateway.connect("SUBSCRIBE news")
    for port in [node.port + offset for node in gateway.cluster.nodes for offset in (0, GATEWAY_PORT_OFFSET)]:
        gateway.connect(f"PUBLISH news {port}", port=port)
        assert subscriber.read() == direct.read() == ["message", "news", str(port)]
    assert subscriber.pipeline("UNSUBSCRIBE", "GET a") == [["unsubscribe", "news", 0], None]


def test_monitor_shows_each_command_once(gateway: Deployment) -> None:
    client, monitor = gateway.connect("MSET a 0 b 0"), gateway.connect("MONITOR")
    for command in ("SET a 1", "SET b 2", "SELECT 2", "ECHO end"):
        client.call(command)
        assert monitor.read().split("] ")[1].replace('"', "") == command


@pytest.mark.parametrize("mode", ["", "BCAST"])
def test_tracking_redirects_invalidations(gateway: Deployment, mode: str) -> None:
    listener = gateway.connect()
    listener_id, _ = listener.pipeline("CLIENT ID", "SUBSCRIBE __redis__:invalidate")
    gateway.connect(f"CLIENT TRACKING ON REDIRECT {listener_id} {mode}", "MGET a b")
    for key in "ab":
        gateway.connect(f"SET {key} 1")
        assert listener.read() == ["message", "__redis__:invalidate", [key]]


def test_enabling_tracking_again_keeps_the_tracked_keys(gateway: Deployment) -> None:
    for port in (gateway.port, gateway.far.port):
        client = gateway.connect("HELLO 3", "CLIENT TRACKING ON", "GET a", "CLIENT TRACKING ON NOLOOP", port=port)
        gateway.far.call("INCR", "a")
        assert client.read() == ["invalidate", ["a"]]


def test_unsubscribing_keeps_unsent_messages_ahead_of_replies(gateway: Deployment) -> None:
    for port in (gateway.port, gateway.far.port):
        subscriber = gateway.connect("SUBSCRIBE news", port=port)
        for _ in range(20):
            gateway.far.call("PUBLISH", "news", "x" * 1_000_000)
        subscriber.send("UNSUBSCRIBE", "PING")
        assert [len(subscriber.read()[2]) for _ in range(20)] == [1_000_000] * 20
        assert [subscriber.read(), subscriber.read()] == [["unsubscribe", "news", 0], "PONG"]


def test_commands_sent_before_closing_all_run(gateway: Deployment) -> None:
    commands = ["INCR a", "INCR b"] * 50
    half_closed, closed, observer = gateway.connect(), gateway.connect(), gateway.connect()
    half_closed.send(*commands)
    half_closed.sock.shutdown(socket.SHUT_WR)
    assert [half_closed.read() for _ in range(101)][-3:] == [50, 50, CLOSED]
    closed.send(*commands)
    closed.sock.close()
    wait_until(lambda: observer.call("MGET a b") == ["100", "100"], "all commands have run")


def test_blocked_pop_ends_with_its_client(gateway: Deployment) -> None:
    for is_reset in (False, True):
        client = gateway.connect()
        client.send("BLPOP a 0")
        wait_until_blocked(gateway.far)
        client.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", is_reset, 0))
        client.sock.close()
        wait_until_blocked(gateway.far, 0)


def test_client_commands_see_the_gateways_clients(gateway: Deployment) -> None:
    worker, admin = gateway.connect("CLIENT SETNAME worker", "GET b"), gateway.connect()
    worker_id = worker.call("CLIENT ID")
    worker.send("BLPOP a 0")
    wait_until_blocked(gateway.far)
    assert admin.call("CLIENT LIST").count("name=worker") == 1
    assert admin.call(f"CLIENT UNBLOCK {worker_id}") == 1
    assert worker.read() is None
    assert admin.call("CLIENT KILL TYPE normal") == 1
    assert worker.read() == CLOSED


def test_idle_timeout_spares_blocked_and_subscribed_clients(gateway: Deployment) -> None:
    subscriber, worker = gateway.connect("SUBSCRIBE news"), gateway.connect()
    worker.send("BLPOP a 0")
    assert gateway.connect("CONFIG SET timeout 1").read() == CLOSED
    gateway.connect("PUBLISH news hello", "RPUSH a job")
    assert (subscriber.read(), worker.read()) == (["message", "news", "hello"], ["a", "job"])


def test_error_says_why_a_node_refuses_connections(gateway: Deployment) -> None:
    gateway.connect("CONFIG SET gateway-retry-ms 0")
    gateway.far.call("CONFIG", "SET", "maxclients", 1)
    assert gateway.connect().call("GET a").endswith(f"{gateway.far.port}: ERR max number of clients reached")


def test_transaction_queue_counts_towards_the_query_buffer_limit(gateway: Deployment) -> None:
    gateway.connect("CONFIG SET client-query-buffer-limit 1mb")
    for port in (gateway.port, gateway.far.port):
        client = gateway.connect("MULTI", port=port)
        assert CLOSED in (client.call("SET a " + "x" * 10_000) for _ in range(110))


def test_reply_skip_applies_to_reset(gateway: Deployment) -> None:
    for port in (gateway.port, gateway.far.port):
        client = gateway.connect(port=port)
        client.send("CLIENT REPLY SKIP", "RESET")
        assert client.call("PING") == "PONG"


def test_failed_read_is_tracked(gateway: Deployment) -> None:
    client = gateway.connect("HELLO 3", "SET a 1", "CLIENT TRACKING ON")
    assert codes(client.pipeline("SORT_RO a", "INCR a")) == ["-WRONGTYPE", 2]
    assert client.read() == ["invalidate", ["a"]]


@pytest.mark.parametrize("through_gateway", [True, False])
def test_writer_gets_the_pushes_caused_by_the_client_that_it_unblocks(
    gateway: Deployment, through_gateway: bool
) -> None:
    port = gateway.port if through_gateway else gateway.far.port
    writer = gateway.connect("HELLO 3", "CLIENT TRACKING ON", "LLEN {a}done", port=port)
    gateway.connect(port=port).send("BLMOVE {a}todo {a}done LEFT LEFT 0")
    wait_until_blocked(gateway.far)
    assert writer.call("RPUSH {a}todo job") == 1
    assert writer.read() == ["invalidate", ["{a}done"]]


@pytest.mark.parametrize("through_gateway", [True, False])
def test_rejected_exec_outside_multi_ends_watches(gateway: Deployment, through_gateway: bool) -> None:
    client = gateway.connect("WATCH a", "SET a 1", port=gateway.port if through_gateway else gateway.far.port)
    assert codes(client.pipeline("EXEC x", "MULTI", "GET a", "EXEC")) == ["-EXECABORT", "OK", "QUEUED", ["1"]]


def test_client_info_counts_local_and_forwarded_commands(gateway: Deployment) -> None:
    client = gateway.connect()
    before = int(client.call("CLIENT INFO").partition("tot-cmds=")[2].split()[0])
    calls = ("SET a 1", "SET b 1", "MGET a b", "PING", "DBSIZE", "WATCH a", "MULTI", "GET a", "GET a", "EXEC")
    client.pipeline(*calls, "NOSUCH")
    assert f" tot-cmds={before + 1 + len(calls)} " in client.call("CLIENT INFO")


def test_pipeline_of_large_replies_stops_at_the_gateways_output_limit(gateway: Deployment) -> None:
    client = gateway.connect("SETRANGE a 100000 x")
    # With the same limit, the other node could reach it first, and close the gateway's connection instead.
    gateway.near.call("CONFIG", "SET", "client-output-buffer-limit", "normal 50mb 0 0")
    client.send(*["MGET" + " a" * 10] * 200)
    name = "client_output_buffer_limit_disconnections"
    wait_until(lambda: info(gateway.near, "stats")[name] == "1", "the client, which does not read, is closed")
    assert int(info(gateway.near, "memory")["used_memory_peak"]) < 100 << 20
