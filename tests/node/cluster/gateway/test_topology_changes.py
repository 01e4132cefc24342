"""Gateway clients during migrations, failovers and crashes."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from pyredis_cluster.errors import NodeRefused
from pyredis_cluster.gossip.model.slots import key_slot, pinned_slot_of

from tests.support.processes import Processes, free_port, wait_for_cluster_ok, wait_until

from .support import CLOSED, Deployment, codes, wait_until_blocked

pytestmark = pytest.mark.system

LIBRARY = "#!lua name=lib\nredis.register_function('one', function() return 1 end)"

Change = Callable[[Deployment], None]


def migrate_key_by_key(gateway: Deployment) -> None:
    gateway.cluster.move_slot("a", gateway.near, database=0)


def migrate_with_setslot(gateway: Deployment) -> None:
    """Move the whole slot, and leave its source answering ASK."""
    source, target = gateway.far, gateway.near
    for node, action, other in (target, "IMPORTING", source), (source, "MIGRATING", target):
        node.call("CONFIG", "SET", "cluster-migrate-key-by-key", "no")
        node.call("CLUSTER", "SETSLOT", key_slot(b"a"), action, other.call("CLUSTER", "MYID"))


PLANNED = [Deployment.migrate, migrate_with_setslot, migrate_key_by_key, Deployment.fail_over]
planned_changes = pytest.mark.parametrize("change", PLANNED)
all_changes = pytest.mark.parametrize("change", [*PLANNED, Deployment.crash])


@planned_changes
def test_streamed_writes_keep_their_order(gateway: Deployment, change: Change) -> None:
    client, sent = gateway.connect(), 0
    with ThreadPoolExecutor() as threads:
        changing = threads.submit(change, gateway)
        while not changing.done():
            numbers = range(sent, sent + 600)
            for number in numbers:
                client.send(f"RPUSH {{a}}q {number}")
            assert [client.read() - 1 for _ in numbers] == [*numbers]
            sent += 600
        changing.result()
    assert client.call("LRANGE {a}q 0 -1") == [*map(str, range(sent))]


@pytest.mark.parametrize("commands", [["BLPOP a 0"], ["DEL a"], ["MULTI", "LRANGE a 0 -1", "DEL a", "EXEC"]])
def test_write_with_a_lost_reply_disconnects_and_is_not_repeated(gateway: Deployment, commands: list[str]) -> None:
    client = gateway.connect("RPUSH a first", *commands[:-1])
    direct = gateway.connect("CLIENT PAUSE 60000 WRITE", port=gateway.far.port)
    client.send(commands[-1])
    wait_until_blocked(gateway.far)
    gateway.near.call("DEBUG", "CUT-OFF", gateway.far.port)
    direct.call("CLIENT UNPAUSE")
    wait_until(lambda: not direct.call("EXISTS a"), "the write has run")
    assert direct.pipeline("RPUSH a second", "WAIT 1 0") == [1, 1]
    gateway.far.kill()
    gateway.cluster.heal()
    assert client.read() == CLOSED
    assert gateway.connect().call("LRANGE a 0 -1") == ["second"]


def test_silent_primary_disconnects_writers_and_readers_continue(gateway: Deployment) -> None:
    reader, writer = gateway.connect("SET a 1", "WAIT 1 0"), gateway.connect("GET a")
    gateway.far.freeze()
    reader.send("GET a")
    writer.send("GET a", "INCR a")
    assert (reader.read(), writer.read()) == ("1", CLOSED)


def test_pipeline_fails_without_effect_when_a_shard_stays_down(gateway: Deployment) -> None:
    client = gateway.connect("CONFIG SET gateway-retry-ms 300")
    for node in (*gateway.cluster.replicas_of(gateway.far), gateway.far):
        node.kill()
    assert codes(client.pipeline(*["INCR a"] * 200, "MSET a 1 b 2", "FLUSHALL")) == ["-CLUSTERDOWN"] * 202
    assert gateway.near.call("DBSIZE") == 0


def test_wait_does_not_confirm_a_write_lost_in_a_failover(gateway: Deployment) -> None:
    [replica] = gateway.cluster.replicas_of(gateway.far)
    replica.call("DEBUG", "CUT-OFF", gateway.far.port)
    client = gateway.connect("SET a unreplicated")
    gateway.far.kill()
    gateway.cluster.heal()
    gateway.cluster.wait_until_ok()
    gateway.far.restart()
    assert client.pipeline("GET a", "WAIT 1 0") == [None, CLOSED]


@planned_changes
def test_wait_disconnects_only_if_the_clients_writes_have_moved(gateway: Deployment, change: Change) -> None:
    affected, unaffected = gateway.connect("MSET a 1 b 2"), gateway.connect("SET b 1", "GET a")
    assert affected.pipeline("WAIT 1 0", "WAIT 2 1") == [1, 1]
    change(gateway)
    assert affected.call("WAIT 1 0") == CLOSED
    assert unaffected.pipeline("SET a 2", "WAIT 1 0") == ["OK", 1]


@all_changes
def test_watch_and_tracking_fail_visibly(gateway: Deployment, change: Change) -> None:
    watcher, queued = gateway.connect("WATCH a"), gateway.connect("GET a", "MULTI", "INCR a")
    cache = gateway.connect("HELLO 3", "CLIENT TRACKING ON", "GET a")
    change(gateway)
    assert cache.read() in (["invalidate", ["a"]], ["invalidate", None])
    assert cache.call("GET a") is None
    assert queued.call("EXEC") == [1]
    assert cache.read() == ["invalidate", ["a"]]
    assert watcher.pipeline("WATCH a", "MULTI", "SET a 9", "EXEC", "GET a")[3:] == [None, "1"]


@planned_changes
def test_subscriptions_continue_without_duplicates(gateway: Deployment, change: Change) -> None:
    client = gateway.connect("CONFIG SET notify-keyspace-events KA", "SET a 0", "WAIT 1 0")
    subscriber = gateway.connect("SUBSCRIBE __keyspace@0__:a", "SSUBSCRIBE a")
    change(gateway)
    assert client.pipeline("INCR a", "SPUBLISH a hello") == [1, 1]
    assert subscriber.read() == ["message", "__keyspace@0__:a", "incrby"]
    assert subscriber.read() == ["smessage", "a", "hello"]
    assert subscriber.call("RESET") == "RESET"


@planned_changes
def test_subkey_and_overwrite_events_arrive_once(gateway: Deployment, change: Change) -> None:
    client = gateway.connect("CONFIG SET notify-keyspace-events EShoc", "HSET a f 0", "WAIT 1 0")
    subscriber = gateway.connect("SUBSCRIBE __subkeyspace@0__:a", "SUBSCRIBE __keyevent@0__:overwritten")
    change(gateway)
    assert client.pipeline("HINCRBY a f 1", "SET a 1") == [1, "OK"]
    assert subscriber.read() == ["message", "__subkeyspace@0__:a", "hincrby|1:f"]
    assert subscriber.read() == ["message", "__keyevent@0__:overwritten", "a"]
    assert subscriber.call("RESET") == "RESET"


def test_expiry_that_migrate_triggers_is_published(gateway: Deployment) -> None:
    gateway.far.call("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    gateway.connect("CONFIG SET notify-keyspace-events Kx", "SET a 0 PX 1")
    subscriber = gateway.connect("SUBSCRIBE __keyspace@0__:a")
    wait_until(lambda: not gateway.far.call("KEYS", "a"), "the key has expired")
    assert gateway.far.call("MIGRATE", "127.0.0.1", gateway.near.port, "a", 0, 10_000) == b"NOKEY"
    assert subscriber.read() == ["message", "__keyspace@0__:a", "expired"]


def test_subscriber_survives_a_replicas_crash_but_not_a_primarys(gateway: Deployment) -> None:
    subscriber = gateway.connect("SUBSCRIBE news")
    [replica] = gateway.cluster.replicas_of(gateway.far)
    replica.kill()
    replica.restart()
    wait_until(lambda: replica.call("PUBLISH", "news", "hello"), "the gateway has subscribed again")
    assert subscriber.read() == ["message", "news", "hello"]
    gateway.far.kill()
    assert subscriber.read() == CLOSED


@planned_changes
def test_blocked_commands_follow_their_keys(gateway: Deployment, change: Change) -> None:
    popper, reader = gateway.connect(), gateway.connect()
    popper.send("BLPOP a 60", "ECHO next")
    reader.send("XREAD BLOCK 60000 STREAMS {a}s $")
    wait_until_blocked(gateway.far, 2)
    change(gateway)
    gateway.connect("RPUSH a job", "XADD {a}s 1-1 f v")
    assert [popper.read(), popper.read()] == [["a", "job"], "next"]
    assert reader.read() == [["{a}s", [["1-1", ["f", "v"]]]]]


def test_commands_work_while_a_slot_is_half_migrated(gateway: Deployment) -> None:
    client = gateway.connect("MSET a 1 {a}old 1 b 1")
    recreate = "EVAL \"redis.call('DEL', KEYS[1]) return redis.call('INCR', KEYS[1])\" 1"
    with gateway.cluster.moving_slot("a", gateway.near, database=0):
        assert client.pipeline("INCR a", "INCR {a}old", "INCR {a}new", "MSET {a}x 1 {a}y 1") == [2, 2, 1, "OK"]
        assert client.pipeline("WATCH a", "MULTI", "INCR a", "EXEC")[-1] == [3]
        assert client.pipeline(f"{recreate} a", f"{recreate} {{a}}old") == [1, 1]
        assert client.call("EVAL \"return redis.call('GET', '{a}old')\" 1 a").startswith("-ERR")
        client.call("CONFIG SET gateway-retry-ms 50")
        assert codes(client.pipeline("RENAME a {a}old", "DBSIZE", "FLUSHDB")) == ["-TRYAGAIN"] * 3
    assert client.pipeline("CONFIG SET gateway-retry-ms 5000", "DBSIZE") == ["OK", 6]


@pytest.mark.parametrize("database", [0, 2])
def test_keys_count_once_during_a_migration(gateway: Deployment, database: int) -> None:
    with redis.Redis(port=gateway.port, db=database) as client, ThreadPoolExecutor() as threads:
        client.mset({f"{{a}}{number}": number for number in range(20_000)})
        migration = threads.submit(gateway.migrate, database)
        while not migration.done():
            assert client.dbsize() == 20_000
        migration.result()
        assert len(client.keys()) == 20_000


def test_scans_miss_nothing_on_a_node_with_another_hash_seed(gateway: Deployment, processes: Processes) -> None:
    gateway.far.call("FUNCTION", "LOAD", LIBRARY)
    secret = "/".join(gateway.far.call("CONFIG", "GET", name)[1].decode() for name in ("dir", "cluster-secret-file"))
    target = processes.node(
        cluster_enabled="yes", cluster_secret_file=secret, cluster_databases="16", cluster_unsharded_databases="1-15"
    )
    target.call("CLUSTER", "MEET", "127.0.0.1", gateway.far.port)
    target_id = target.call("CLUSTER", "MYID")
    wait_for_cluster_ok(target)
    wait_until(lambda: target_id in gateway.far.call("CLUSTER", "NODES"), "the source knows the node")
    names = {b"{a}%d" % number: 1 for number in range(5000)}
    with redis.Redis(port=gateway.port, db=2) as client:
        client.mset(names)
        client.sadd("set", *names)
        client.hset("hash", mapping=names)
        client.zadd("zset", names)
        scans = [client.scan_iter("{a}*"), client.sscan_iter("set")]
        scans += [(name for name, _ in pairs) for pairs in (client.hscan_iter("hash"), client.zscan_iter("zset"))]
        halves = [{next(scan) for _ in range(2500)} for scan in scans]
        gateway.far.call(
            "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", pinned_slot_of(2), pinned_slot_of(2), "NODE", target_id
        )
        wait_until(lambda: b"db2" not in gateway.far.call("INFO", "keyspace"), "the database has moved")
        for half, scan in zip(halves, scans, strict=True):
            assert half | {*scan} == names.keys()
        assert client.fcall("one", 0) == 1, "a new node receives the functions with its first slot"


def test_relay_moves_on_when_its_node_dies(gateway: Deployment, processes: Processes) -> None:
    port = free_port()
    processes.node(gateway_port=str(port), gateway_nodes=f"127.0.0.1:{gateway.far.port}")
    client = gateway.connect("MSET a 1 b 2", "WAIT 1 0", port=port)
    gateway.crash()
    assert client.read() == CLOSED
    assert gateway.connect(port=port).call("MGET a b") == ["1", "2"]


def test_blocked_xread_follows_its_stream_while_the_slot_is_open(gateway: Deployment) -> None:
    reader = gateway.connect("XADD a 1-1 f v")
    reader.send("XREAD BLOCK 0 STREAMS a $")
    wait_until_blocked(gateway.far)
    with gateway.cluster.moving_slot("a", gateway.near, database=0):
        gateway.connect("XADD a 2-1 f v")
        assert reader.read() == [["a", [["2-1", ["f", "v"]]]]]


def test_tracked_keys_are_invalidated_on_the_minority_side(gateway: Deployment) -> None:
    cache = gateway.connect("HELLO 3", "CLIENT TRACKING ON", "GET b")
    gateway.cluster.partition([gateway.near])
    assert cache.read() == ["invalidate", ["b"]]


def test_migration_does_not_restore_a_library_that_is_being_deleted(gateway: Deployment) -> None:
    client = gateway.connect(f'FUNCTION LOAD "{LIBRARY}"')
    gateway.near.call("FUNCTION", "DELETE", "lib")
    gateway.migrate()
    gateway.far.call("FUNCTION", "DELETE", "lib")
    assert client.call("FCALL one 1 a") == "-ERR Function not found"


def test_migration_does_not_fail_a_library_that_is_being_loaded(gateway: Deployment) -> None:
    gateway.far.call("FUNCTION", "LOAD", LIBRARY)
    gateway.migrate()
    assert gateway.near.call("FCALL", "one", 0) == 1
    assert gateway.near.call("FUNCTION", "LOAD", LIBRARY) == b"lib"
    with pytest.raises(NodeRefused, match="already exists"):
        gateway.near.call("FUNCTION", "LOAD", LIBRARY)


@pytest.mark.parametrize("moved", ["{a}ids", "{a}name1"])
def test_sort_patterns_wait_for_a_half_migrated_slot(gateway: Deployment, moved: str) -> None:
    client = gateway.connect("RPUSH {a}ids 1 2", "MSET {a}name1 one {a}name2 two", "CONFIG SET gateway-retry-ms 20")
    sort = "SORT {a}ids GET {a}name*"
    with gateway.cluster.moving_slot(moved, gateway.near, database=0):
        assert codes(client.pipeline(sort, "SORT {a}ids")) == ["-TRYAGAIN", ["1", "2"]]
        script = "return redis.call('SORT', KEYS[1], 'GET', '{a}name*')"
        assert "non local key" in client.call(f'EVAL "{script}" 1 {{a}}ids')
        assert codes(client.pipeline("MULTI", sort, "EXEC"))[-1] in ("-TRYAGAIN", "-EXECABORT")
    gateway.cluster.wait_until_ok()
    assert client.call(sort) == ["one", "two"]
