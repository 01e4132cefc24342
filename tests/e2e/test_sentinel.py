"""Servers under Sentinel, with the bundled clients, the fixture and the command line."""

import asyncio
import json
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import redis
import trio
from pyredis_cluster import AsyncioClusterClient, ClusterClient, TrioClusterClient
from pyredis_cluster.client.core import sentinel as sentinel_routing
from pyredis_cluster.importer.live import LiveImport
from pyredis_cluster.testing import LocalSentinel

from tests.cluster.cli.test_cli import run
from tests.support.processes import wait_until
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


def options_for(group: LocalSentinel) -> dict[str, Any]:
    timeouts = {"socket_timeout": TIMEOUT_S, "socket_connect_timeout": TIMEOUT_S, "retry_timeout_ms": TIMEOUT_S * 1000}
    return {"sentinels": group.addresses, "service_name": NAME, **timeouts}


@pytest.mark.headline
def test_data_survives_a_planned_failover_an_empty_restart_and_a_crash() -> None:
    with patient_group(tls=True, password="secret") as group:
        login = {"password": "secret", "sentinel_password": "secret", **group.tls_files.client_options}
        with ClusterClient(db=1, **options_for(group), **login) as client:
            with writing(partial(client.sadd, "numbers")) as acknowledged:
                fail_over(group)
            assert {command[0] for command in group.commands_seen} == {"SADD"}
            old = group.primary
            old.call("SET", "last", 1)
            wait_until(lambda: all(each.call("GET", "last") for each in group.replicas), "replication")
            old.kill()
            old.restart()
            group.wait_until_ok()
            assert group.primary is not old
            crash_primary(group)
            assert acknowledged <= {*map(int, client.smembers("numbers"))}


@pytest.mark.system
def test_clients_read_from_the_servers_that_they_ask_for(monkeypatch: pytest.MonkeyPatch) -> None:
    async def read(client_class: Any) -> None:
        async with client_class(protocol=3, **options_for(group)) as client:
            await client.get("async")

    monkeypatch.setattr(sentinel_routing, "RECHECK_MS", PATIENT_MS)
    with patient_group(replicas=1) as group, ClusterClient(**options_for(group)) as idle:
        idle.get("before")
        fail_over(group)
        group.sentinels[0].kill()
        idle.get("after")
        asyncio.run(read(AsyncioClusterClient))
        trio.run(read, TrioClusterClient)
        with ClusterClient(read_from="replica", **options_for(group)) as client:
            client.mget("stale", "other")
        mistaken = ClusterClient(**options_for(group) | {"service_name": "typo"})
        with closing(mistaken), pytest.raises(redis.ResponseError, match="No such master"):
            mistaken.ping()
        keys = [{command[1] for command in server.commands_seen} for server in group.servers]
        assert keys == [{"before", "stale"}, {"after", "async"}]


@pytest.mark.long
def test_client_leaves_an_isolated_primary_and_outlives_the_sentinels() -> None:
    with patient_group() as group, ClusterClient(**options_for(group)) as client, client.pubsub() as messages:
        old = group.primary
        messages.subscribe("news")
        group.partition([old])
        with impatient(group.sentinels):
            wait_until(lambda: client.set("k", 1) and client.get_default_node().port != old.port, "it moves", TIMEOUT_S)
        group.heal()
        group.wait_until_ok()

        def is_delivered() -> bool:
            client.publish("news", "x")
            return bool(messages.get_message(ignore_subscribe_messages=True, timeout=0.1))

        wait_until(is_delivered, "the subscription follows")
        for sentinel in group.sentinels:
            sentinel.kill()
        client.blpop("nothing", 1.5)
        assert client.set("k", 2)


@pytest.mark.long
@pytest.mark.parametrize("repetition", range(3))
def test_fixture_is_reset_for_each_test(redis_sentinel: LocalSentinel, repetition: int) -> None:
    assert redis_sentinel.primary is redis_sentinel.servers[0]
    assert redis_sentinel.primary.call("INCR", "n") == 1
    assert "sentinel" in redis_sentinel.describe()
    if repetition == 1:
        fail_over(redis_sentinel)


@pytest.mark.system
def test_command_line_manages_a_group(tmp_path: Path) -> None:
    def cli(command: str, *args: object, exit_code: int = 0) -> str:
        result = run(command, "--dir", tmp_path / "group", *args)
        assert result.exit_code == exit_code, result.output
        return result.output

    cli("create", "--sentinel", "--port", 0, "--set", f"down-after-milliseconds={PATIENT_MS}")
    try:
        status = json.loads(cli("status", "--json"))
        assert [node["role"] for node in status["nodes"]] == ["primary", *["replica"] * 2, *["sentinel"] * 3]
        cli("call", "set", "greeting", "hello")
        assert "mymaster ok" in cli("check")
        assert "is now the primary" in cli("failover", status["primary"])
        cli("kill", status["primary"])
        assert f"{status['primary']} is stopped" in cli("status")
        cli("check", exit_code=1)
        cli("stop")
        cli("start")
        assert cli("call", "get", "greeting") == "hello\n"
    finally:
        cli("destroy", "--yes")


@pytest.mark.long
def test_verify_finds_no_violation(tmp_path: Path) -> None:
    result = run("verify", "--sentinel", "--faults", 7, "--rate", 200, "--seed", 1, "--output", tmp_path)
    assert result.exit_code == 0, result.output


@pytest.mark.exhaustive
@pytest.mark.system
@pytest.mark.parametrize("is_noticed_late", [False, True])
def test_cutover_waits_until_the_sentinels_are_stopped(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_noticed_late: bool
) -> None:
    if is_noticed_late:  # As if the Sentinels had started during the copy.
        monkeypatch.setattr(LiveImport, "_check_source", lambda *_: None)
    where = ("--dir", tmp_path / "target")
    with patient_group(replicas=1) as group:
        assert run("create", "--nodes", 1, "--port", 0, *where).exit_code == 0
        try:
            primary = group.primary
            primary.call("SET", "key", "imported")
            command = ("import", f"redis://127.0.0.1:{primary.port}", "--cutover", *where)
            refusal = run(*command)
            assert (refusal.exit_code, "Sentinel monitors" in refusal.output) == (1, True)
            for sentinel in group.sentinels:
                sentinel.kill()
            wait_until(lambda: not primary.call("PUBSUB", "CHANNELS"), "the Sentinels have left")
            assert run(*command).exit_code == 0
            assert "imported" in run("call", *where, "GET", "key").output
        finally:
            run("destroy", "--yes", *where)
