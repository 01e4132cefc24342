"""CLUSTER MIGRATION, in virtual time and between real processes."""

import signal
from typing import Any

import pytest
import redis
from pyredis_cluster.errors import NodeRefused
from pyredis_cluster.node.cluster.migration import migrations
from pyredis_cluster.node.cluster.migration.requests import RETRY_STEP_MS
from pyredis_cluster.testing import LocalCluster

from tests.simulator.nodes.script import wait_for
from tests.simulator.nodes.world import World
from tests.support.processes import wait_until

from .wires import CRON_S, SLOT, Caller, begin_import, on_cluster

RETRY_S = RETRY_STEP_MS / 1000 + CRON_S
ARITY = "wrong number of arguments for 'cluster|migration' command"


def parse_task(reply: list[Any]) -> dict[str, Any]:
    words = [word.decode() if isinstance(word, bytes) else word for word in reply]
    return dict(zip(words[::2], words[1::2], strict=True))


class Task:
    """An import of SLOT by the first node. Sources leave its jobs in their queues, so that the test can deliver."""

    def __init__(self, world: World) -> None:
        migrations.OUTGOING_ACTIVE_MAX = 0
        self.target, *_, self.source = world.nodes
        self._operator, self.wire = Caller(world, self.target), Caller(world, self.target)
        self.name = self.ask(f"IMPORT {SLOT} {SLOT}").decode()

    def ask(self, words: str) -> Any:
        return self._operator.send(f"CLUSTER MIGRATION {words}")[0]

    def status(self, *fields: str) -> list[Any]:
        [task] = map(parse_task, self.ask(f"STATUS ID {self.name}"))
        return [task[field] for field in fields]

    def send(self, words: str) -> Any:
        return self.wire.send(f"CLUSTER SYNCSLOTS {words}")[0]

    def deliver(self) -> Any:
        return self.send(f"DELIVER {self.source.core.myself.id} {self.name} SLOTSRANGE {SLOT} {SLOT}")


@on_cluster()
def test_invalid_requests_get_the_errors_of_redis(world: World) -> None:
    task = Task(world)
    task.target.call("CLUSTER", "DELSLOTS", 20)
    task.target.call("CONFIG", "SET", "cluster-migrate-key-by-key", "yes")
    task.target.call("CLUSTER", "SETSLOT", 9002, "IMPORTING", task.source.core.myself.id)
    errors = {
        **dict.fromkeys(("STATUS", "STATUS ID", "CANCEL ALL x", "CANCEL ID x y", "IMPORT 1", "IMPORT 1 2 3"), ARITY),
        **dict.fromkeys(("STATUS x", "CANCEL x y", "x ALL"), "unknown argument"),
        "IMPORT 0 16384": "Invalid or out of range slot",
        "IMPORT 5 1": "start slot number 5 is greater than end slot number 1",
        "IMPORT 0 5 3 8": "Slot 3 specified multiple times",
        "IMPORT 10 11": "this node is already the owner of the slot range",
        "IMPORT 10 10 9001 9001": "slots belong to different source nodes",
        "IMPORT 19 20": "slot has no owner: 20",
        "IMPORT 9002 9002": "all slot states must be STABLE to start a slot migration task.",
        f"IMPORT 9001 9001 {SLOT} {SLOT}": f"overlapping import exists for slot range: {SLOT}-{SLOT}",
        "IMPORT 9001 9001": "another ASM task is already in progress",
    }
    assert {words: str(task.ask(words)).removeprefix("ERR ") for words in errors} == errors
    assert (task.ask("STATUS ID x"), task.ask("CANCEL ID x")) == ([], 0)
    assert task.status("state", "end_time") == ["connecting", -1]


@pytest.mark.parametrize("state", ["completed", "failed"])
@on_cluster()
def test_claim_counts_only_once_the_source_has_released_the_slots(world: World, state: str) -> None:
    task = Task(world)
    assert task.deliver() == b"OK"
    assert task.status("state") == ["accumulate-buffer"]
    with world.partition([task.target]):
        task.send(f"FINISH {task.name} 100")
        assert (task.ask("CANCEL ALL"), task.status("state")) == (0, ["takeover"])
        if state == "failed":
            task.source.call("CLUSTER", "CANCELSLOTMIGRATIONS")
            begin_import(world, task.source, slot=0).finish(101)  # This epoch overrides the claim.
    wait_for(world, lambda: task.status("state") != ["takeover"])
    assert task.status("state") == [state]


@on_cluster()
def test_cancelled_task_refuses_a_late_source(world: World) -> None:
    task = Task(world)
    assert task.ask(f"CANCEL ID {task.name}") == 1
    assert "has ended" in str(task.deliver())
    assert (task.ask("CANCEL ALL"), task.status("state")) == (0, ["canceled"])


@pytest.mark.parametrize("reason", ["user request", "OOM"])
@on_cluster()
def test_task_that_ends_in_the_transfer_leaves_no_keys(world: World, reason: str) -> None:
    task = Task(world)
    task.deliver()
    assert task.wire.send("SET a 1") == [b"OK"]
    if reason == "OOM":
        task.target.call("CONFIG", "SET", "maxmemory", 1)
        task.wire.send("SET a 2")
    else:
        assert task.ask("CANCEL ALL") == 1
    world.scheduler.sleep(RETRY_S)
    assert task.status("last_error")[0].startswith(f"Cancelled due to {reason}")
    assert (task.target.data.keyspace.count_in_slot(SLOT), task.status("retries")) == (0, [0])


@on_cluster()
def test_task_ends_when_its_slots_have_no_other_owner(world: World) -> None:
    task = Task(world)
    begin_import(world, task.target).finish()
    world.scheduler.sleep(RETRY_S)
    assert task.status("state") == ["canceled"]


@on_cluster()
def test_source_starts_each_attempt_once_and_reports_its_failure(world: World) -> None:
    migrations.OUTGOING_ACTIVE_MAX = 0
    target, source = world.nodes
    request = "CLUSTER", "SYNCSLOTS", "REQUEST", target.core.myself.id, "task"
    assert source.call(*request, 0, SLOT, SLOT) == source.call(*request, 0, SLOT, SLOT) == b"OK"
    assert source.call("CLUSTER", "MIGRATION", "CANCEL", "ID", "task") == 1
    with pytest.raises(NodeRefused, match="cancelled by the operator"):
        source.call(*request, 0, SLOT, SLOT)
    assert source.call(*request, 1, SLOT, SLOT) == b"OK"
    [task] = map(parse_task, source.call("CLUSTER", "MIGRATION", "STATUS", "ALL"))
    assert (task["operation"], task["state"], task["retries"]) == ("migrate", "none", 1)


@on_cluster(shards=3)
def test_failed_task_asks_the_current_owner_until_it_is_replaced(world: World) -> None:
    task, third = Task(world), world.nodes[1]
    task.source.call("CLUSTER", "CANCELSLOTMIGRATIONS")
    world.scheduler.sleep(RETRY_S)
    assert task.status("state", "retries", "end_time") == ["failed", 0, -1]
    assert "cancelled by the operator" in task.status("last_error")[0]
    begin_import(world, third).finish()
    wait_for(world, third.data.migrations._active_jobs)
    assert task.status("state", "source", "retries") == ["connecting", third.core.myself.id, 1]
    third.process.terminate(signal.SIGKILL)
    world.scheduler.sleep(2 * RETRY_S)
    assert task.status("state", "retries") == ["failed", 1], "the delay grows"
    assert len(task.ask("IMPORT 16000 16000")) == 40
    assert task.status("last_error") == ["Cancelled due to new import requested"]


def start_import(node: Any) -> Any:
    return node.call("CLUSTER", "MIGRATION", "IMPORT", SLOT, SLOT)


def wait_for_task(node: Any, name: bytes, field: str, text: str) -> None:
    def has_text() -> bool:
        return text in parse_task(node.call("CLUSTER", "MIGRATION", "STATUS", "ID", name)[0])[field]

    wait_until(has_text, f"the {field} has {text!r}")


@pytest.mark.system
@pytest.mark.parametrize("durability", ["async", pytest.param("sync", marks=pytest.mark.long)])
def test_import_under_tls_and_acl_survives_a_failover_of_the_source_only(durability: Any) -> None:
    users = {"app": "~* +@all -@admin", "tenant": "~* +@all db=0"}
    settings = {"cluster-node-timeout": 15_000}
    with LocalCluster(
        2, 1, tls=True, password="secret", users=users, durability=durability, settings=settings
    ) as cluster:
        source, target = cluster.primary_for("a"), cluster.primary_for("b")
        source.call("SET", "a", "1")
        for user in users:
            with (
                redis.Redis.from_url(target.url_for(user)) as client,
                pytest.raises(redis.exceptions.NoPermissionError),
            ):
                client.execute_command("CLUSTER", "MIGRATION", "IMPORT", SLOT, SLOT)

        source.call("ACL", "SETUSER", "default", "-cluster|syncslots")
        wait_for_task(target, name := start_import(target), "last_error", "NOPERM")
        demoted, target = target, cluster.failover("b")
        wait_for_task(demoted, name, "state", "canceled")
        with pytest.raises(NodeRefused, match="not allowed on replica"):
            start_import(demoted)

        [heir] = cluster.replicas_of(source)
        wait_until(lambda: heir.call("DBSIZE"), "the replica has the key")
        name = start_import(target)
        source.kill()
        for node in target, heir:
            wait_for_task(node, name, "state", "completed")
        cluster.wait_until_ok()
        assert target.call("GET", "a") == b"1"
