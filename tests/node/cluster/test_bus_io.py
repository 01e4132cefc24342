"""The bus's sockets and nodes.conf on disk."""

import errno
import os
import select
import socket
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock, patch

import pytest
from pyredis_cluster.node.cluster.datagrams import BusSockets
from pyredis_cluster.node.cluster.nodes_file import NodesFile, NodesFileError
from pyredis_cluster.node.cluster.secret import is_loopback
from pyredis_cluster.node.host.system import HOST

from tests.support.processes import free_port, wait_until

NODES = f"{'a' * 40} 127.0.0.1:7000@17000,,shard-id={'b' * 40} myself,master - 0 0 1 connected 0-5\n"
VARS = "vars currentEpoch 1 lastVoteEpoch 0\n"


@pytest.fixture
def sockets() -> Iterator[BusSockets]:
    found = BusSockets(["127.0.0.1"], free_port(), is_loopback)
    yield found
    found.close()


def test_a_datagram_arrives_with_its_source(sockets: BusSockets) -> None:
    (sock,) = sockets.sockets
    sockets.send(sock.getsockname(), b"hello")
    select.select([sock], [], [], 5)
    assert [*sockets.receive(sock)] == [(b"hello", sock.getsockname())]


def test_datagram_to_a_closed_port_is_refused(sockets: BusSockets) -> None:
    (sock,) = sockets.sockets
    dead = ("127.0.0.1", free_port())
    sockets.send(dead, bytes(1400), probe=7)
    assert wait_until(lambda: sockets.read_refusals(sock), "the refusal") == [(dead, 7)]
    assert [*sockets.receive(sock)] == []


def test_refusal_counts_once_and_only_for_a_datagram_that_was_sent(sockets: BusSockets) -> None:
    (sock,), dead = sockets.sockets, ("127.0.0.1", free_port())
    sockets.send(dead, b"genuine", probe=7)
    wait_until(lambda: sockets.read_refusals(sock), "the refusal")
    for quote in (b"genuine", b"guessed", b""):
        sock.sendto(quote, dead)
        wait_until(lambda: sockets.has_arrivals, "the refusal")
        assert sockets.read_refusals(sock) == []


@pytest.mark.parametrize("code", [errno.ECONNREFUSED, errno.EHOSTUNREACH, errno.ENOPROTOOPT, errno.EMSGSIZE])
def test_icmp_errors_of_other_datagrams_do_not_lose_one(sockets: BusSockets, code: int) -> None:
    sock = Mock(**{"sendto.side_effect": [OSError(code, "forged")] * 3 + [1]})
    with patch.object(sockets, "socket_for", return_value=sock):
        sockets.send(("127.0.0.1", 1), b"x")
    assert sock.sendto.call_count == 4


def test_sending_continues_after_a_refusal(sockets: BusSockets) -> None:
    (sock,) = sockets.sockets
    sockets.send(("127.0.0.1", free_port()), b"x")
    sockets.send(sock.getsockname(), b"y")
    select.select([sock], [], [], 5)
    wait_until(lambda: [data for data, _ in sockets.receive(sock)] == [b"y"], "the second one")


def test_a_port_in_use_is_an_error_and_a_missing_optional_address_is_not(sockets: BusSockets) -> None:
    port = sockets.sockets[0].getsockname()[1]
    with pytest.raises(OSError):
        BusSockets(["127.0.0.1"], port, is_loopback)
    two = BusSockets(["127.0.0.1", "-192.0.2.123"], free_port(), is_loopback)
    assert [sock.family for sock in two.sockets] == [socket.AF_INET]
    two.close()


def test_nodes_conf_is_replaced_atomically(tmp_path: Path) -> None:
    file = NodesFile(str(tmp_path / "nodes.conf"))
    assert file.load() is None
    for durable in (True, False):
        file.save(NODES + VARS, durable=durable)
        state = file.load()
        assert state is not None
        assert state.my_id == "a" * 40
    assert sorted(path.name for path in tmp_path.iterdir()) == ["nodes.conf", "nodes.conf.lock"]
    file.close()


def test_nodes_conf_is_saved_on_a_full_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file = NodesFile(str(tmp_path / "nodes.conf"))
    file.save(NODES + VARS)
    write = os.write

    def used_bytes() -> int:
        return sum(path.stat().st_size for path in tmp_path.iterdir())

    def write_within_capacity(fd: int, data: bytes) -> int:
        if used_bytes() + len(data) > capacity_bytes:
            raise OSError(errno.ENOSPC, "No space left on device")
        return write(fd, data)

    capacity_bytes = used_bytes()
    monkeypatch.setattr(HOST, "write", write_within_capacity)
    for epoch in (2, 3):
        file.save(f"{NODES}vars currentEpoch {epoch} lastVoteEpoch 0\n")
        assert file.load().current_epoch == epoch
    file.close()


def test_corrupt_nodes_conf_is_rejected_with_its_line(tmp_path: Path) -> None:
    path = tmp_path / "nodes.conf"
    path.write_text(NODES + "rubbish\n" + VARS)
    file = NodesFile(str(path))
    with pytest.raises(NodesFileError, match="rubbish"):
        file.load()
    file.close()


def test_nodes_conf_is_locked_until_it_is_closed(tmp_path: Path) -> None:
    path = str(tmp_path / "nodes.conf")
    first = NodesFile(path)
    with pytest.raises(NodesFileError, match="already used by a different Redis Cluster node"):
        NodesFile(path)
    first.close()
    NodesFile(path).close()
