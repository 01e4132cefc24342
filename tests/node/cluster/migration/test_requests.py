"""CLUSTER MIGRATION against a scripted source in virtual time, and between real nodes."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import closing
from typing import Any

import pytest
import redis
import trio
from pyredis_cluster.errors import NodeRefused
from pyredis_cluster.gossip.model.slots import key_slot
from pyredis_cluster.node.cluster.migration.requests import POLL_INTERVAL_MS, RETRY_STEP_MS
from pyredis_cluster.node.protocol.errors import CommandError
from pyredis_cluster.testing import LocalCluster

from tests.support.node import Node, settle
from tests.support.processes import wait_until

from .fakes import ME, OTHER, THIRD, ScriptedSource, with_cluster

SLOT = key_slot(b"a")
ARITY = "wrong number of arguments for 'cluster|migration' command"


def parse_task(reply: list[Any]) -> dict[str, Any]:
    words = [word.decode() if isinstance(word, bytes) else word for word in reply]
    return dict(zip(words[::2], words[1::2], strict=True))


class Target:
    """A node that has started to import SLOT."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.cluster = with_cluster(node)
        self.cluster.give([SLOT, 1, 2], OTHER)
        self.cluster.give(range(10, 20), ME)
        self.cluster.importing.add(2)
        self.source = ScriptedSource(node.server)
        self.name = self.ask(f"IMPORT {SLOT} {SLOT}").decode()

    def ask(self, words: str) -> Any:
        return self.node.ask("CLUSTER", "MIGRATION", *words.split())

    def status(self, *fields: str) -> list[Any]:
        [task] = map(parse_task, self.ask(f"STATUS ID {self.name}"))
        return [task[field] for field in fields]

    async def wait(self, duration_ms: int) -> None:
        self.node.server.migrations.cron()
        await trio.sleep(duration_ms / 1000)
        await settle()

    async def answer(self, reply: Any) -> None:
        answered, replies = self.cluster.requests.pop()
        replies.append(reply)
        answered.set()
        await settle()

    def send(self, words: str) -> Any:
        return self.source.send(f"CLUSTER SYNCSLOTS {words}".encode().split())[0]

    def deliver(self) -> Any:
        return self.send(f"DELIVER {OTHER} {self.name} SLOTSRANGE {SLOT} {SLOT}")


@pytest.fixture
async def target(node: Node, nursery: trio.Nursery) -> AsyncIterator[Target]:
    node.serve(nursery)
    made = Target(node)
    await settle()
    with closing(made.source):
        yield made


async def test_invalid_requests_get_the_errors_of_redis(target: Target) -> None:
    errors = {
        **dict.fromkeys(("STATUS", "STATUS ID", "CANCEL ALL x", "CANCEL ID x y", "IMPORT 1", "IMPORT 1 2 3"), ARITY),
        **dict.fromkeys(("STATUS x", "CANCEL x y", "x ALL"), "unknown argument"),
        "IMPORT 0 16384": "Invalid or out of range slot",
        "IMPORT 5 1": "start slot number 5 is greater than end slot number 1",
        "IMPORT 0 5 3 8": "Slot 3 specified multiple times",
        "IMPORT 10 11": "this node is already the owner of the slot range",
        "IMPORT 1 1 10 10": "slots belong to different source nodes",
        "IMPORT 19 20": "slot has no owner: 20",
        "IMPORT 2 2": "all slot states must be STABLE to start a slot migration task.",
        f"IMPORT 1 1 {SLOT} {SLOT}": f"overlapping import exists for slot range: {SLOT}-{SLOT}",
        "IMPORT 1 1": "another ASM task is already in progress",
    }
    assert {words: str(target.ask(words)).removeprefix("ERR ") for words in errors} == errors
    assert (target.ask("STATUS ID x"), target.ask("CANCEL ID x")) == ([], 0)
    assert target.status("state", "end_time") == ["connecting", -1]


@pytest.mark.parametrize(("owner", "state"), [(ME, "completed"), (OTHER, "failed")])
async def test_claim_counts_only_once_the_source_has_released_the_slots(target: Target, owner: str, state: str) -> None:
    target.cluster.claim_awaits_release = True
    assert target.deliver() == b"OK"
    await target.answer(None)
    assert target.status("state") == ["accumulate-buffer"]
    target.send(f"FINISH {target.name} 11")
    assert (target.ask("CANCEL ALL"), target.status("state")) == (0, ["takeover"])
    target.cluster.is_releasing = False
    target.cluster.give([SLOT], owner)
    assert target.status("state") == [state]


async def test_cancelled_task_refuses_a_late_source(target: Target) -> None:
    assert target.ask(f"CANCEL ID {target.name}") == 1
    await target.answer(b"OK")
    assert "has ended" in str(target.deliver())
    assert (target.ask("CANCEL ALL"), target.status("state")) == (0, ["canceled"])


@pytest.mark.parametrize("reason", ["user request", "OOM"])
async def test_task_that_ends_in_the_transfer_leaves_no_keys(target: Target, autojump_clock: Any, reason: str) -> None:
    migrations = target.node.server.migrations
    await target.answer(b"OK")
    target.deliver()
    assert target.source.send([b"SET", b"a", b"1"]) == [b"OK"]
    if reason == "OOM":
        migrations.reject_incoming()
    else:
        assert target.ask("CANCEL ALL") == 1
    while migrations.purge.run_slice():
        pass
    await target.wait(RETRY_STEP_MS)
    assert target.status("last_error")[0].startswith(f"Cancelled due to {reason}")
    assert (target.node.ask("GET", "a"), target.cluster.requests) == (None, [])


async def test_failed_task_asks_the_current_owner_until_it_is_replaced(target: Target, autojump_clock: Any) -> None:
    await target.answer(b"OK")
    await target.wait(POLL_INTERVAL_MS)
    await target.answer(CommandError("no fork"))
    assert target.status("state", "last_error", "retries", "end_time") == ["failed", "no fork", 0, -1]
    target.cluster.give([SLOT], THIRD)
    await target.wait(RETRY_STEP_MS)
    assert target.status("state", "source", "retries") == ["connecting", THIRD, 1]
    await target.answer(None)
    await target.wait(RETRY_STEP_MS)
    assert not target.cluster.requests
    assert len(target.ask("IMPORT 1 1")) == 40
    assert target.status("last_error") == ["Cancelled due to new import requested"]


async def test_task_ends_when_its_slots_have_no_other_owner(target: Target, autojump_clock: Any) -> None:
    await target.answer(None)
    target.cluster.give([SLOT], ME)
    await target.wait(RETRY_STEP_MS)
    assert target.status("state") == ["canceled"]


def test_source_starts_each_attempt_once_and_reports_its_failure(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pyredis_cluster.node.cluster.migration.migrations.OUTGOING_ACTIVE_MAX", 0)
    with_cluster(node).give([1], ME)
    request = "CLUSTER", "SYNCSLOTS", "REQUEST", OTHER, "task"
    assert node.ask(*request, 0, 1, 1) == node.ask(*request, 0, 1, 1) == b"OK"
    assert node.ask("CLUSTER", "MIGRATION", "CANCEL", "ID", "task") == 1
    assert "cancelled by the operator" in str(node.ask(*request, 0, 1, 1))
    assert node.ask(*request, 1, 1, 1) == b"OK"
    [task] = map(parse_task, node.ask("CLUSTER", "MIGRATION", "STATUS", "ALL"))
    assert (task["operation"], task["state"], task["retries"]) == ("migrate", "none", 1)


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
