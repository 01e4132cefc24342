"""Two TlsSockets on a socket pair deliver all data, however it is fragmented."""

import random
import select
import socket
import ssl
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from pyredis_cluster.client.transport.tls import make_context
from pyredis_cluster.client.transport.tls_socket import TlsSocket
from pyredis_cluster.node.server import data_node as _bound  # noqa: F401 - binds the C extension's overrides

BUFFER_BYTES = 4096
Pair = tuple[TlsSocket, TlsSocket]


def server_context(certificates: Any, version: ssl.TLSVersion) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificates.server.certificate, certificates.server.key)
    context.maximum_version = version
    return context


@contextmanager
def connect(ends: tuple[socket.socket, socket.socket], certificates: Any, version: ssl.TLSVersion) -> Iterator[Pair]:
    for end in ends:
        end.setblocking(False)
    client_context = make_context(ca_certs=str(certificates.authority.certificate_path))
    server = TlsSocket(ends[0], server_context(certificates, version), server_side=True)
    client = TlsSocket(ends[1], client_context, server_side=False, hostname="127.0.0.1")
    done = [False, False]
    while not all(done):
        done = [client.do_handshake(), server.do_handshake()]
    yield server, client
    client.close()
    server.close()


@pytest.fixture(params=[ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3], ids=["1.2", "1.3"])
def pair(request: pytest.FixtureRequest, certificates: Any) -> Iterator[Pair]:
    """Yield connected (server, client) sockets with small kernel buffers."""
    ends = socket.socketpair()
    for end in ends:
        end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, BUFFER_BYTES)
    with connect(ends, certificates, request.param) as connected:
        yield connected


def test_last_reply_arrives_on_a_half_closed_connection(certificates: Any) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        raw = socket.create_connection(listener.getsockname())
        accepted, _ = listener.accept()
    with connect((accepted, raw), certificates, ssl.TLSVersion.TLSv1_3) as (server, client):
        raw.shutdown(socket.SHUT_WR)
        server.send(b"+OK\r\n")
        server.close()
        hangup = select.poll()
        hangup.register(raw, select.POLLHUP)
        assert hangup.poll(10_000)
        assert client.recv(1 << 16) == b"+OK\r\n"


def attempted(step: Callable[[], int]) -> int:
    try:
        return step()
    except BlockingIOError:
        return 0


@pytest.mark.parametrize("size", [1, 16 * 1024, 16 * 1024 + 1, 1_000_000])
def test_partial_sends_deliver_all_data(pair: Pair, size: int) -> None:
    rng = random.Random(size)
    for sender, receiver in (pair, pair[::-1]):
        data = bytearray(rng.randbytes(size))
        expected, received = bytes(data), bytearray()

        def receive(into: bytearray = received, end: TlsSocket = receiver) -> int:
            into += end.recv(rng.choice([7, 4096, 16 * 1024, 256 * 1024]))
            return 0

        while data or len(received) < size:
            if data:
                del data[: attempted(lambda end=sender, rest=data: end.send(rest))]  # type: ignore[misc]
            attempted(receive)
        assert bytes(received) == expected


def test_requests_of_all_lengths_come_back(pair: Pair) -> None:
    server, client = pair
    for size in range(1, 400, 7):
        assert client.send(b"x" * size) == size
        assert server.recv(16 * 1024) == b"x" * size
        assert server.send(b"y" * size) == size
        assert client.recv(16 * 1024) == b"y" * size
    with pytest.raises(BlockingIOError):
        server.recv(16 * 1024)


def test_eof_follows_the_last_data(pair: Pair) -> None:
    server, client = pair
    server.send(b"last words")
    server.close()
    assert client.recv(16 * 1024) == b"last words"
    assert client.recv(16 * 1024) == b""


def test_garbage_is_an_error_with_its_reason(pair: Pair) -> None:
    server, client = pair
    client._raw.send(b"GET / HTTP/1.1\r\n\r\n")
    with pytest.raises(OSError, match="TLS: "):
        server.recv(16 * 1024)
    assert server.failure.startswith("TLS: ")


def test_client_verifies_the_servers_certificate(certificates: Any) -> None:
    ends = socket.socketpair()
    for end in ends:
        end.setblocking(False)
    context = make_context(ca_certs=str(certificates.authority.certificate_path))
    server = TlsSocket(ends[0], server_context(certificates, ssl.TLSVersion.TLSv1_3), server_side=True)
    client = TlsSocket(ends[1], context, server_side=False, hostname="10.1.1.1")
    with pytest.raises(OSError, match=r"IP address mismatch"):
        for _ in range(5):
            client.do_handshake()
            server.do_handshake()
    server.close()
    client.close()
