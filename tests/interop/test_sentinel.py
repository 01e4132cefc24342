"""Sentinel with Redis's and Valkey's servers and Sentinels, and with third-party clients."""

import signal
from contextlib import suppress
from functools import partial

import pytest
import redis
from celery import Celery
from celery.contrib.testing.worker import start_worker
from pyredis_cluster.admin.connections import Access
from pyredis_cluster.admin.plan import Address
from pyredis_cluster.admin.sentinel import fail_over_group, read_group, wait_for_group
from pyredis_cluster.client.core.slot_map import parse_fields

from tests.support.processes import Processes, ServerProcess, wait_until
from tests.support.sentinels import (
    NAME,
    PATIENT_MS,
    TIMEOUT_S,
    crash_primary,
    fail_over,
    impatient,
    patient_group,
    writing,
)

pytestmark = [pytest.mark.long, pytest.mark.timeout(400)]

REDIS, VALKEY, OURS = "redis-8", "valkey-9", None


class Group:
    """Three servers, and Sentinels that have discovered the replicas and each other."""

    def __init__(
        self, processes: Processes, server: str, programs: list[str | None], first: ServerProcess | None = None
    ) -> None:
        start = partial(getattr(processes, server), repl_diskless_sync_delay="0")
        first = first or start()
        self.servers = [first, *(start(replicaof=f"127.0.0.1 {first.port}") for _ in range(2))]
        text = f"sentinel monitor {NAME} 127.0.0.1 {first.port} 2\nsentinel failover-timeout {NAME} 10000"
        self.sentinels = [processes.sentinel(text, program) for program in programs]
        for sentinel in self.sentinels:
            sentinel.call("SENTINEL", "DEBUG", "tilt-trigger", PATIENT_MS, "info-period", 500, "publish-period", 500)
        wait_until(lambda: all(map(self._knows_all, self.sentinels)), "discovery", TIMEOUT_S)
        self.wait_until_stable()

    def _knows_all(self, sentinel: ServerProcess) -> bool:
        fields = parse_fields(sentinel.call("SENTINEL", "MASTER", NAME))
        return fields["num-slaves"] == fields["num-other-sentinels"] == "2"

    @property
    def addresses(self) -> list[Address]:
        return [
            Address("127.0.0.1", each.port) for each in self.servers + self.sentinels if each.process.poll() is None
        ]

    def wait_until_stable(self) -> ServerProcess:
        wait_for_group(self.addresses, Access(), TIMEOUT_S)
        return next(each for each in self.servers if each.port == read_group(self.addresses, Access()).primary.port)


@pytest.mark.requires(REDIS, VALKEY)
@pytest.mark.parametrize(
    ("server", "programs"),
    [
        ("redis_8", [OURS, OURS, OURS]),
        ("node", [REDIS, REDIS, REDIS]),
        ("valkey_9", [OURS, REDIS, VALKEY]),
        ("node", [OURS, REDIS, REDIS]),
        ("redis_8", [REDIS, OURS, OURS]),
    ],
    ids=str,
)
def test_redis_py_follows_failovers_that_the_first_sentinel_leads(
    processes: Processes, server: str, programs: list[str | None]
) -> None:
    group = Group(processes, server, programs)
    for sentinel in group.sentinels[1:]:  # They vote, but never see a quorum themselves.
        sentinel.call("SENTINEL", "SET", NAME, "quorum", 4)
    discovery = redis.Sentinel([("127.0.0.1", each.port) for each in group.sentinels])
    with discovery.master_for(NAME, retry=None) as client:
        with writing(partial(client.sadd, "numbers")) as acknowledged:
            fail_over_group(group.addresses, Access())
            primary = group.wait_until_stable()
        assert programs[0] is not OURS or acknowledged <= {*map(int, primary.call("SMEMBERS", "numbers"))}
        with writing(partial(client.sadd, "numbers")), impatient(group.sentinels):
            primary.kill()
            group.wait_until_stable()
    for connection in discovery.sentinels:
        connection.close()


@pytest.mark.requires(REDIS)
@pytest.mark.parametrize(
    ("primary", "replica", "program"),
    [("node", "node", REDIS), ("node", "redis_8", REDIS), ("node", "redis_8", OURS), ("redis_8", "node", OURS)],
)
def test_primary_that_restarts_empty_is_replaced(
    processes: Processes, primary: str, replica: str, program: str | None
) -> None:
    group = Group(processes, replica, [program] * 3, getattr(processes, primary)(repl_diskless_sync_delay="0"))
    old, *replicas = group.servers
    old.call("SET", "k", "v")
    wait_until(lambda: all(each.call("GET", "k") for each in replicas), "replication")
    old.kill()
    old.is_responding = lambda: True
    old.start()
    wait_until(lambda: any("restarted with less" in each.log() for each in group.servers), "a replica reconnects")
    with impatient(group.sentinels):
        assert group.wait_until_stable().call("GET", "k") == b"v"


@pytest.mark.requires(REDIS)
def test_redis_replica_that_has_diverged_keeps_its_data(processes: Processes) -> None:
    primary = processes.node(repl_diskless_sync_delay="0")
    primary.call("PUBLISH", "__sentinel__:hello", "hello")
    replica = processes.redis_8(replicaof=f"127.0.0.1 {primary.port}")
    primary.call("SET", "old", "x" * 10_000)
    wait_until(lambda: replica.call("GET", "old"), "replication")
    replica.kill(signal.SIGSTOP)
    primary.kill()
    primary.start()
    primary.call("SET", "new", 1)
    replica.kill(signal.SIGCONT)
    wait_until(lambda: "rejects its SYNC" in replica.log(), "the replica has tried both commands")
    assert [each.call("KEYS", "*") for each in (primary, replica)] == [[b"new"], [b"old"]]


@pytest.mark.requires(REDIS)
def test_each_implementation_starts_from_the_file_of_the_other(processes: Processes) -> None:
    text, ids = f"sentinel monitor {NAME} 127.0.0.1 1 2", set()
    for program in (REDIS, OURS, REDIS):
        sentinel = processes.sentinel(text, program)
        ids.add(sentinel.call("SENTINEL", "MYID"))
        text = (sentinel.directory / "sentinel.conf").read_text()
    assert len(ids) == 1


@pytest.mark.filterwarnings("ignore")
def test_celery_follows_a_planned_failover_and_a_crash() -> None:
    with patient_group() as group:
        app = Celery(broker=";".join(f"sentinel://{host}:{port}" for host, port in group.addresses))
        app.conf.broker_transport_options = {"master_name": NAME}
        done = set()

        @app.task(name="record")
        def record(stage: str) -> None:
            done.add(stage)

        def has_run(stage: str) -> bool:
            with suppress(record.OperationalError):
                record.delay(stage)
            return stage in done

        with start_worker(app, perform_ping_check=False, shutdown_timeout=TIMEOUT_S):
            for fault in (fail_over, crash_primary):
                fault(group)
                wait_until(partial(has_run, fault.__name__), "a task runs", TIMEOUT_S)
        app.close()
