"""A bug in the cluster core or in an effect stops the node. A senseless datagram never does."""

import socket
import time
from contextlib import suppress
from pathlib import Path
from random import Random

import pytest
from pyredis_cluster.client.protocol.errors import ClientError, ResponseError
from pyredis_cluster.client.transport.connection import Connection
from pyredis_cluster.gossip import admin
from pyredis_cluster.gossip.core import ClusterCore
from pyredis_cluster.gossip.model.config import ClusterConfig
from pyredis_cluster.gossip.model.effects import Send
from pyredis_cluster.gossip.model.errors import Dropped
from pyredis_cluster.gossip.model.messages import Keyring, Kind, decode, encode

from tests.simulator.prng import Prng
from tests.support.cores import FakeReplication, of_type, record
from tests.support.processes import Processes, wait_until
from tests.support.senseless import Forger

from .test_cluster_processes import info

SABOTAGE = """
import pkgutil
from pyredis_cluster.modules import Module

module = Module("sabotage")

@module.command("SABOTAGE")
def run(name: str) -> int:
    owner, _, method = name.rpartition(".")
    setattr(pkgutil.resolve_name(f"pyredis_cluster.{owner}"), method, lambda *_, **__: 1 / 0)
    return 0
"""
EXHAUST = """
import contextlib, os, resource
from pyredis_cluster.modules import Module

module = Module("exhaust")

@module.command("EXHAUST")
def run() -> int:
    resource.setrlimit(resource.RLIMIT_NOFILE, (256, 512))
    with contextlib.suppress(OSError):
        while True:
            os.dup(1)
    return 0

@module.command("RELEASE")
def release() -> int:
    resource.setrlimit(resource.RLIMIT_NOFILE, (512, 512))
    return 0
"""


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    "method",
    [
        "gossip.core.ClusterCore.tick",
        "gossip.core.ClusterCore.receive",
        "gossip.core.ClusterCore.take_effects",
        "gossip.admin.add_slots",
        "gossip.membership.anti_entropy.SyncExchange.feed",
        "node.cluster.routing.ClusterRouter.refresh",
        "node.persistence.aof.writer.AofWriter.write",
    ],
)
@pytest.mark.allow_internal_errors("ZeroDivisionError")
def test_bug_stops_the_node(processes: Processes, tmp_path: Path, method: str) -> None:
    (tmp_path / "sabotage.py").write_text(SABOTAGE)
    node = processes.node(cluster_enabled="yes", appendonly="yes", loadmodule=str(tmp_path / "sabotage.py"))
    other = processes.node(cluster_enabled="yes")
    with suppress(ClientError):
        node.call("SABOTAGE", method)
        node.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        node.call("SET", "key", "value")
        node.call("CLUSTER", "MEET", "127.0.0.1", other.port)
    wait_until(lambda: node.process.poll() is not None, "the node has exited")
    assert "Exiting: " in node.log() and "ZeroDivisionError" in node.log()


@pytest.mark.long
@pytest.mark.exhaustive
@pytest.mark.parametrize("seed", range(4))
def test_node_survives_a_senseless_member_and_starts_again(processes: Processes, seed: int) -> None:
    node = processes.node(cluster_enabled="yes", cluster_durability=("async", "sync")[seed % 2])
    node.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    keyring, rng = Keyring(), Random(seed)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.bind(("127.0.0.1", 0))
        sock.connect(("127.0.0.1", node.port + 10_000))
        sock.setblocking(False)
        myself = record(1, ip="127.0.0.1", port=1, bus_port=sock.getsockname()[1])
        core = ClusterCore(ClusterConfig(), myself, Prng(seed), time.monotonic() * 1000, FakeReplication())
        admin.meet(core, "127.0.0.1", node.port, None, core.now_ms)
        for _ in range(1500):
            core.tick(time.monotonic() * 1000)
            core.outbox.send(sock.getpeername(), Kind.GOSSIP, ())
            *honest, last = (each.message for each in of_type(core.take_effects(), Send))
            for message in (*honest, Forger(rng, core).distort(last)):
                sock.send(encode(message, keyring))
            with suppress(ClientError):  # The node may close connections when it loses its role.
                node.call("CLUSTER", rng.choice(("NODES", "SLOTS", "SHARDS", "INFO")))
            with suppress(BlockingIOError, Dropped):
                while True:
                    core.receive(decode(sock.recv(2048), keyring), sock.getpeername(), core.now_ms)
    assert int(info(node)["cluster_stats_messages_received"]) > 500
    node.kill()
    node.start()


@pytest.mark.parametrize("name", ["cluster-announce-ip", "cluster-announce-human-nodename"])
def test_announced_text_cannot_corrupt_nodes_conf(processes: Processes, name: str) -> None:
    node = processes.node(cluster_enabled="yes")
    for value in ("a b", "a,b", "a\nb", b"\xff", "x" * 2000):
        with pytest.raises(ResponseError):
            node.call("CONFIG", "SET", name, value)


def test_extreme_settings_cause_no_internal_error(processes: Processes) -> None:
    node, other = (processes.node(cluster_enabled="yes") for _ in range(2))
    node.call("CLUSTER", "MEET", "127.0.0.1", other.port)
    wait_until(lambda: other.call("CLUSTER", "MYID") in node.call("CLUSTER", "NODES"), "the nodes have met")
    for name in ("cluster-busy-timeout", "cluster-node-timeout", "cluster-secret-file"):
        for value in ("a\0b", 2**63 - 1, 2000):
            with suppress(ResponseError):
                node.call("CONFIG", "SET", name, value)
    assert b"internal_errors:0" in node.call("INFO")


def test_node_without_free_descriptors_saves_its_slots_and_answers_info(processes: Processes, tmp_path: Path) -> None:
    (tmp_path / "exhaust.py").write_text(EXHAUST)
    node = processes.node(cluster_enabled="yes", maxmemory="1gb", loadmodule=str(tmp_path / "exhaust.py"))
    with socket.create_connection(("127.0.0.1", node.port), 60) as sock, sock.makefile("rb") as replies:
        for slot in range(3):
            sock.sendall(b"EXHAUST\r\nCLUSTER ADDSLOTS %d\r\n" % slot)
            assert replies.read(9) == b":0\r\n+OK\r\n"
        sock.sendall(b"INFO everything\r\n")
        assert replies.read(1) == b"$"
    node.kill()


def test_first_use_of_a_feature_without_free_descriptors_is_no_internal_error(
    processes: Processes, tmp_path: Path
) -> None:
    scripts = [
        ["EVAL", "return cjson.encode(redis.call('TIME'))", "0"],
        ["FUNCTION", "LOAD", "#!lua name=a\nredis.register_function('f', function() end)"],
    ]
    lazy = ["JSON.GET j $..a", "TS.ADD t 1 1", "VADD v VALUES 1 1 e", "FT.CREATE i SCHEMA a TEXT"]
    (tmp_path / "exhaust.py").write_text(EXHAUST)
    node = processes.node(loadmodule=str(tmp_path / "exhaust.py"))
    node.call("JSON.SET", "j", "$", "{}")
    with Connection("127.0.0.1", node.port, 120_000) as connection:
        for command in scripts:
            connection.call("EXHAUST")
            connection.call(*command)
        for line in lazy:
            assert "free file descriptor" in str(connection.pipeline([["EXHAUST"], line.split()])[1])
        connection.call("RELEASE")
        for line in lazy:
            connection.call(*line.split())
