"""One Sentinel process: its file, its commands and its scripts."""

import socket
from contextlib import suppress
from pathlib import Path
from random import Random

import pytest
from pyredis_cluster.client.core.slot_map import parse_fields
from pyredis_cluster.client.protocol.errors import ResponseError
from pyredis_cluster.client.transport.connection import Connection
from pyredis_cluster.node.config.config import Config, ConfigFileError
from pyredis_cluster.node.config.rewrite import rewrite
from pyredis_cluster.node.sentinel.core import conf
from pyredis_cluster.node.sentinel.core.context import Context
from pyredis_cluster.node.sentinel.core.sentinel import Sentinel

from tests.support.processes import Processes, wait_until

MONITOR = "sentinel monitor m 127.0.0.1 1 2\n"
A, B = b"a" * 40, b"b" * 40
ASK = ("SENTINEL", "IS-MASTER-DOWN-BY-ADDR", "127.0.0.1", 1)


def load(path: Path, text: str) -> tuple[Config, Sentinel]:
    path.write_text(text)
    config, sentinel = Config(), Sentinel(Context(0, Random(0), 26379))
    config.load_args([str(path), "--sentinel"])
    conf.load(sentinel, config.sentinel_lines)
    return config, sentinel


def test_rewrite_keeps_every_line_in_its_place(tmp_path: Path) -> None:
    text = f"""# A comment
sentinel auth-pass m "a b\\nc"
sentinel monitor m primary.example 6379 2
sentinel resolve-hostnames yes
sentinel rename-command m CONFIG hidden
sentinel known-replica m ::1 6380
sentinel known-sentinel m 10.0.0.1 26379 {A.decode()}
sentinel myid {B.decode()}
sentinel leader-epoch m 7
sentinel config-epoch m 5
sentinel current-epoch 9
"""
    config, sentinel = load(path := tmp_path / "sentinel.conf", text)
    config.sentinel_lines = conf.dump(sentinel)
    rewrite(config, path)
    assert path.read_text().startswith(text)
    assert "sentinel " not in path.read_text().removeprefix(text)


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        (MONITOR, "Duplicate master name"),
        ("sentinel monitor n example.com 1 1", "resolve-hostnames yes"),
        ("sentinel monitor n 127.0.0.1 65536 1", "Invalid port"),
        ("sentinel monitor n 127.0.0.1 1 0", "Quorum must be"),
        ("sentinel monitor a,b 127.0.0.1 1 1", "commas"),
        ("sentinel auth-pass n secret", "No such master"),
        ("sentinel failover-timeout m soon", "integer"),
        ("sentinel myid 1", "Malformed"),
        ("sentinel unknown m 1", "Unrecognized"),
        ("appendonly yes", "has no data"),
    ],
)
def test_invalid_line_is_rejected(tmp_path: Path, line: str, reason: str) -> None:
    with pytest.raises(ConfigFileError, match=reason) as caught:
        load(tmp_path / "sentinel.conf", MONITOR + line)
    assert "secret" not in str(caught.value)


def test_vote_is_withheld_until_it_is_saved_and_survives_a_crash(processes: Processes) -> None:
    sentinel = processes.sentinel(MONITOR)
    path = sentinel.directory / "sentinel.conf"
    path.unlink()
    path.mkdir()
    assert sentinel.call(*ASK, 5, A)[1:] == [b"*", 0]
    path.rmdir()
    assert sentinel.call("SENTINEL", "FLUSHCONFIG") == b"OK"
    assert sentinel.call(*ASK, 5, B)[1:] == [A, 5]
    assert sentinel.call(*ASK, 6, A)[1:] == [A, 6]
    sentinel.kill()
    sentinel.start()
    assert sentinel.call(*ASK, 6, B)[1:] == [b"*", 6]


def test_rejected_commands_change_nothing(processes: Processes) -> None:
    sentinel = processes.sentinel(MONITOR)
    for command, error in {
        "GET k": "unknown command",
        "JSON.SET k $ 1": "unknown command",
        "SENTINEL CONFIG SET announce-ip a,b": "Invalid value",
        "CONFIG SET dir /": "unknown command",
        "PUBLISH +switch-master forged": "Only HELLO",
        "SENTINEL SET m quorum 9 notification-script /bin/sh": "denied for security",
        "SENTINEL SET m quorum 9 CLIENT-RECONFIG-SCRIPT /bin/sh": "denied for security",
        "SENTINEL SET m quorum 9 parallel-syncs 0": "Invalid argument '0'",
        "SENTINEL CONFIG SET deny-scripts-reconfig no": "Invalid argument",
        "SENTINEL FAILOVER m": "NOGOODSLAVE",
        "SENTINEL CKQUORUM m": "NOQUORUM 1 usable",
    }.items():
        with pytest.raises(ResponseError, match=error):
            sentinel.call(*command.split())
    assert parse_fields(sentinel.call("SENTINEL", "MASTER", "m"))["quorum"] == "2"


def test_sentinel_neither_loads_nor_saves_data(processes: Processes) -> None:
    sentinel = processes.sentinel(MONITOR + "shutdown-on-sigterm save")
    (dump := sentinel.directory / "dump.rdb").write_text("a server's file")
    sentinel.stop()
    sentinel.start()
    assert dump.read_text() == "a server's file"


def test_scripts_get_redis_arguments_and_are_retried(processes: Processes, tmp_path: Path) -> None:
    script, calls = tmp_path / "script", tmp_path / "calls"
    calls.touch()
    script.write_text(f'#!/bin/sh\necho "$@" >> "{calls}"\n[ "$1" != m ]\n')
    script.chmod(0o700)
    lines = [f'sentinel {kind}-script m "{script}"\n' for kind in ("notification", "client-reconfig")]
    sentinel = processes.sentinel("".join([MONITOR, *lines]))
    sentinel.call("SENTINEL", "DEBUG", "script-retry-delay", 1)
    sentinel.call("PUBLISH", "__sentinel__:hello", b"127.0.0.1,3,%b,1,m,127.0.0.1,2,1" % A)
    move = "127.0.0.1 1 127.0.0.1 2\n"
    wait_until(lambda: f"+switch-master m {move}" in calls.read_text(), "the notification")
    wait_until(lambda: calls.read_text().count(f"m observer start {move}") > 1, "a retry")


@pytest.mark.requires("redis-8")
def test_replies_match_those_of_redis(processes: Processes) -> None:
    text = f"{MONITOR}sentinel known-replica m 127.0.0.1 2\nsentinel known-sentinel m 127.0.0.1 3 {A.decode()}\n"
    text += "sentinel down-after-milliseconds m 600000\n"

    def converse(program: str | None) -> list[object]:
        sentinel = processes.sentinel(text, program)
        replies = [sentinel.call("ROLE"), sentinel.call("HELLO")[::2], [*sentinel.info("sentinel")]]
        replies += [
            sentinel.call("SENTINEL", *each.split())[0][::2] for each in ("masters", "replicas m", "sentinels m")
        ]
        for command in (
            *("debug", "debug ping-period 0", "debug x", "config get *", "config set announce-port x", "config x y"),
            *("ckquorum m", "info-cache m x", "pending-scripts", "simulate-failure help", "simulate-failure x"),
            *("monitor m 127.0.0.1 1 1", "monitor n x 1 1", "monitor n ::1 x 1", "set m x y", "set m quorum 0"),
            *("is-master-down-by-addr 127.0.0.1 1 3 x", "is-master-down-by-addr 127.0.0.1 1 3 *", "master x"),
            *("get-master-addr-by-name m", "reset *", "replicas m", "remove m", "get-master-addr-by-name m"),
        ):
            try:
                replies.append(sentinel.call("SENTINEL", *command.split()))
            except ResponseError as error:
                replies.append(error.message)
        return replies

    assert converse(None) == converse("redis-8")


@pytest.mark.parametrize(
    ("server", "peer"),
    [
        ("node", None),
        pytest.param("node", "redis-8", marks=pytest.mark.requires("redis-8")),
        pytest.param("redis_8", None, marks=pytest.mark.requires("redis-8")),
    ],
)
def test_application_cannot_forge_a_hello(processes: Processes, server: str, peer: str | None) -> None:
    primary, app = getattr(processes, server)(), "app on >app ~app:* &* +@read +@write +@pubsub"
    for rules in (app, "watcher on >one &* +@all"):
        primary.call("ACL", "SETUSER", *rules.split())
    options = [f"monitor m 127.0.0.1 {primary.port} 2", "auth-user m watcher", "auth-pass m one"]
    text = "".join(f"sentinel {each}\n" for each in options) + f"user {app}\n"
    ours = processes.sentinel(text)

    def describe() -> dict[str, str]:
        return parse_fields(ours.call("SENTINEL", "MASTER", "m"))

    wait_until(lambda: describe()["runid"] and describe()["flags"] == "master", "the subscription")
    with socket.create_server(("127.0.0.1", 0)) as trap:
        address = f"127.0.0.1,{trap.getsockname()[1]}"
        for target in (primary, ours):
            with Connection("127.0.0.1", target.port) as link, suppress(ResponseError):
                link.call("AUTH", "app", "app")
                link.call("PUBLISH", "__sentinel__:hello", f"{address},{A.decode()},9,m,{address},9")
        peer_id = processes.sentinel(text, peer).call("SENTINEL", "MYID")
        wait_until(lambda: any(peer_id in each for each in ours.call("SENTINEL", "SENTINELS", "m")), "discovery")
        trap.setblocking(False)
        with pytest.raises(BlockingIOError):
            trap.accept()
    assert (describe()["port"], describe()["num-other-sentinels"]) == (str(primary.port), "1")


def test_primary_that_is_also_listed_by_ip_stays_the_primary(processes: Processes) -> None:
    primary = processes.node()
    lines = ["resolve-hostnames yes", "monitor m localhost {0} 1", "known-replica m 127.0.0.1 {0}"]
    sentinel = processes.sentinel("".join(f"sentinel {each}\n" for each in lines).format(primary.port))
    wait_until(lambda: not sentinel.call("SENTINEL", "REPLICAS", "m"), "the alias is removed", 90)
    assert primary.info("replication")["role"] == "master"
