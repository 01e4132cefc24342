"""What the cluster secret keeps out, and what a node does without one, on whole nodes in virtual time."""

import os
import signal
import socket
from collections import deque
from contextlib import suppress
from functools import partial
from unittest.mock import patch

import pytest
from pyredis_cluster.errors import NodeRefused
from pyredis_cluster.node.cluster import streams
from pyredis_cluster.node.cluster.catalog.local import LocalCatalog
from pyredis_cluster.node.cluster.catalog.model import pack, unpack
from pyredis_cluster.node.cluster.catalog.store import _checksum

from tests.simulator.nodes.faults.state_files import read_file
from tests.simulator.nodes.machine.network import Address, StreamSocket
from tests.simulator.nodes.machine.process import Process
from tests.simulator.nodes.script import wait_for
from tests.simulator.nodes.world import Node, World
from tests.support.simulated import simulated

from .test_catalog import CATALOG_FILE, INDEX, kill, log_in, start

INSECURE = {"cluster-secret": '""', "cluster-allow-insecure-bus": "yes", "enable-protected-configs": "yes"}
with_secret = simulated(topology="cluster", shards=3, replicas=0)
without_secret = simulated(topology="cluster", shards=3, replicas=0, directives=INSECURE)
GREETING_BYTES = 65


def bus_address(node: Node) -> Address:
    return node.machine.ip, node.core.myself.record.bus_port


def exchange(world: World, node: Node, data: bytes) -> bytes:
    """Send bytes to a bus port as a stranger, and return what arrives until the node hangs up."""
    received = b""
    with socket.create_connection(bus_address(node), 1) as sock, suppress(ConnectionError):
        while data:
            with suppress(BlockingIOError):
                data = data[sock.send(data) :]
            world.scheduler.sleep(0.001)
        wait_for(world, lambda: sock.is_dead)
        world.scheduler.sleep(0.1)
        while part := sock.recv(4096):
            received += part
    return received


def record_streams(world: World) -> dict[object, bytearray]:
    """Return what each machine will send over TCP."""
    sent: dict[object, bytearray] = {machine: bytearray() for machine in world.network.machines.values()}
    world.network.short_io_rate, world.network.buffer_bytes = 0, 1 << 16
    world.network.on_send.append(lambda machine, data: sent[machine].extend(data))
    return sent


# Without a secret


@without_secret
def test_bus_without_a_secret_ignores_other_hosts_in_both_directions(world: World) -> None:
    first, second, _ = world.data_nodes
    first.call("CONFIG", "SET", "cluster-allow-insecure-bus", "no")
    world.scheduler.sleep(0.1)
    senders, sent, heard_at_ms = set[Address](), record_streams(world), first.core.detector.heard_at_ms
    world.network.on_datagram.append(lambda source, target, data: senders.add(source))
    second.call("CATALOG", "SET", "hz", 20, timeout_ms=5000)
    world.scheduler.sleep(1)
    assert bus_address(second) in senders and bus_address(first) not in senders
    assert first.core.detector.heard_at_ms == heard_at_ms and first.core.stats.dropped["no_secret"]
    assert not sent[first.machine]
    with pytest.raises(NodeRefused, match=r"only loopback peers.*cluster-secret-file"):
        first.call("CLUSTER", "MEET", second.address.host, second.address.port)


@with_secret
def test_insecure_bus_is_a_protected_option(world: World) -> None:
    with pytest.raises(NodeRefused, match="protected config"):
        world.data_nodes[0].call("CONFIG", "SET", "cluster-allow-insecure-bus", "yes")
    with pytest.raises(NodeRefused, match="cannot be in the catalog"):
        world.data_nodes[0].call("CATALOG", "SET", "cluster-allow-insecure-bus", "yes")


@without_secret
def test_catalog_without_a_secret_refuses_users_and_passwords(world: World) -> None:
    first = world.data_nodes[0]
    for change in (("requirepass", "new"), ("users", "user app on"), ("primaryauth", ""), ("masteruser", "default")):
        with pytest.raises(NodeRefused, match=r"Without a cluster secret.*cluster-secret-file.*Nothing was changed"):
            first.call("CATALOG", "SET", "hz", 20, *change)
    assert first.call("CATALOG", "GET") == []
    assert first.call(*INDEX) == b"OK"


@pytest.mark.parametrize("liars", [1, 2])
@without_secret
def test_peers_cannot_give_users_to_a_node_without_a_secret(world: World, liars: int) -> None:
    lying, may_hold = [node.data.cluster.driver for node in world.data_nodes[:liars]], LocalCatalog._may_hold
    patch.object(LocalCatalog, "_may_hold", lambda self, keys: self._driver in lying or may_hold(self, keys)).start()
    with suppress(NodeRefused):
        world.data_nodes[0].call("CATALOG", "SET", "users", "user intruder on", timeout_ms=10_000)
    world.scheduler.sleep(2)
    assert (b"intruder" in world.data_nodes[0].call("ACL", "USERS")) == (liars == 2)
    assert world.data_nodes[-1].call("ACL", "USERS") == [b"default"]
    assert read_file(world.data_nodes[-1].machine.disk, CATALOG_FILE) is None


@with_secret
def test_catalog_of_0_3_0_with_users_and_no_secret_loads_and_is_not_shared(world: World) -> None:
    first, second, away = world.data_nodes
    kill(away)
    first.call("CATALOG", "SET", "users", "user app on >app +ping", "hz", 20, timeout_ms=5000)
    kill(first, second)
    for node in (first, second):
        file = node.machine.disk.find(CATALOG_FILE)
        catalog, _, *votes = unpack(bytes(file.data).partition(b"\n")[2])
        data = pack((catalog, (b"", b"an old password"), *votes))
        file.data[:] = _checksum(data) + b"\n" + data
    for node in world.data_nodes:
        node.arguments += ["--cluster-secret", "", "--cluster-allow-insecure-bus", "yes"]
        node.start()
    world.scheduler.sleep(3)
    assert log_in(world, first, "app", "app").call("PING") == b"PONG" and first.data.config.hz == 20
    assert away.call("CATALOG", "GET") == []
    with pytest.raises(NodeRefused, match="cluster-secret-file"):
        first.call("CATALOG", "SET", "hz", 30)
    assert b"without a secret" in first.call("CATALOG", "STATUS")[1][0]
    kill(*world.data_nodes)
    for node in world.data_nodes:
        node.arguments += ["--cluster-secret", "new"]
    start(world, *world.data_nodes)
    assert log_in(world, away, "app", "app").call("PING") == b"PONG"


# With a secret


@with_secret
def test_catalog_is_encrypted_and_a_recording_of_it_is_useless(world: World) -> None:
    first, second, third = world.data_nodes
    kill(third)
    first.call("CATALOG", "SET", "hz", 20, timeout_ms=5000)
    sent = record_streams(world)
    first.call("CATALOG", "SET", "users", "user hunter2 on")
    recording = bytes(sent[second.machine])
    assert b"hunter2" in second.call("ACL", "USERS")
    assert recording.startswith(b"C") and b"hunter2" not in recording + sent[first.machine]
    assert len(exchange(world, first, recording)) == 64, "a nonce and its tag"


@pytest.mark.parametrize("data", [b"", b"C", b"S" * 64, b"C" * 100_000, b"S" * 100_000, bytes(100_000)], ids=len)
@with_secret
def test_stranger_on_the_bus_port_gets_nothing_and_little_time(world: World, data: bytes) -> None:
    node, start_s = world.data_nodes[0], world.scheduler.now_s
    sent, read, recv = record_streams(world), bytearray(), StreamSocket.recv
    patch.object(StreamSocket, "recv", lambda *args: read.extend(part := recv(*args)) or part).start()
    exchange(world, node, data)
    assert not sent[node.machine] and len(read) <= GREETING_BYTES
    assert world.scheduler.now_s - start_s < streams.HANDSHAKE_SECONDS_MAX + 0.5


@with_secret
def test_strangers_cannot_starve_members_of_the_bus_port(world: World) -> None:
    def flood(process: Process) -> None:
        opened: deque[StreamSocket] = deque()
        while True:
            opened.append(StreamSocket(process).install())
            opened[-1].connect_ex(bus_address(second))
            if len(opened) > streams.HANDSHAKES_MAX:
                opened.popleft().close()
            world.scheduler.sleep(0.001)

    first, second, third = world.data_nodes
    kill(third)
    first.machine.delay_s = 0.02
    for number in range(8):
        process = Process(world.add_machine(f"stranger{number}"))
        process.spawn("flood", partial(flood, process))
    start_s = world.scheduler.now_s
    first.call("CATALOG", "SET", "hz", 20)
    assert second.core.stats.dropped["sync_evicted"] > 100 and world.scheduler.now_s - start_s < 1


@with_secret
def test_catalog_works_at_each_step_of_a_rotation_of_the_secret(world: World) -> None:
    for node in world.data_nodes:
        node.machine.disk.open("/data/secret", os.O_CREAT).data[:] = b"old"
        node.arguments += ["--cluster-secret", "", "--cluster-secret-file", "secret"]
    kill(*world.data_nodes)
    start(world, *world.data_nodes)
    for secrets in (b"old\nnew", b"new\nold", b"new"):
        for node in world.data_nodes:
            node.machine.disk.find("/data/secret").data[:] = secrets
            node.call("CONFIG", "SET", "cluster-secret-file", "secret")
            version = node.call("CATALOG", "SET", "hz", 20)
            assert [each.call("CATALOG", "STATUS")[0] for each in world.data_nodes] == [version] * 3


@with_secret
def test_forged_and_replayed_refusals_raise_no_suspicion(world: World) -> None:
    def forge(source: Address, target: Address, data: bytes) -> None:
        sock = world.network.datagram_sockets[source]
        for quote in (b"", bytes(len(data)), data[:16], previous.get(source, b"")):
            sock.refuse(quote, target)
        world.scheduler.call_later(0.1, lambda: previous.update({source: data}))

    previous: dict[Address, bytes] = {}
    world.network.on_datagram.append(forge)
    world.scheduler.sleep(3)
    assert previous and not any(node.core.stats.suspicions for node in world.data_nodes)
    world.network.reports_refusals = True
    world.data_nodes[0].process.terminate(signal.SIGKILL)
    world.scheduler.sleep(0.2)
    assert all(node.core.failed for node in world.data_nodes[1:]), "a real kill takes less than the node timeout"
