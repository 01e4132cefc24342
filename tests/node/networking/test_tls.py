"""The TLS port behaves like the plaintext one, and broken or slow clients cannot affect others."""

import socket
import ssl
import subprocess
import time
from collections.abc import Callable
from datetime import timedelta
from time import perf_counter_ns
from typing import Any

import pytest
from pyredis_cluster.client.protocol.errors import ConnectionLostError, ResponseError
from pyredis_cluster.client.transport.connection import Connection
from pyredis_cluster.client.transport.tls import make_context
from pyredis_cluster.node.config.config import ConfigFileError
from pyredis_cluster.node.host.system import HOST
from pyredis_cluster.node.networking import handshakes, low_priority
from pyredis_cluster.node.networking.reactor import EVENTS_PER_POLL
from pyredis_cluster.node.server.metrics.readiness import find_unreadiness

from tests.support.processes import wait_until

Node = Any
TIMEOUT_S = 60.0


@pytest.fixture(scope="module")
def node(module_processes: Any, certificates: Any) -> Node:
    return module_processes.node(**certificates.directives())


def tls_port(node: Node) -> int:
    return int(node.call("CONFIG", "GET", "tls-port")[1])


def context(certificates: Any, shown: Any = None, **options: Any) -> ssl.SSLContext:
    given = {name.removeprefix("ssl_"): value for name, value in certificates.options(shown).items()}
    del given["ssl"]
    return make_context(**given, **options)


@pytest.fixture
def connect(node: Node, certificates: Any) -> Callable[..., Connection]:
    return lambda **options: Connection("127.0.0.1", tls_port(node), tls=context(certificates, **options))


def set_config(node: Node, *values: object) -> None:
    assert node.call("CONFIG", "SET", *map(str, values)) == b"OK"


def test_both_ports_serve_the_same_data(node: Node, connect: Callable[..., Connection]) -> None:
    with connect() as link:
        assert link.call("SET", "greeting", "hello") == b"OK"
        assert node.call("GET", "greeting") == b"hello"
        assert b"name=tls,bind=127.0.0.1,port=%d" % tls_port(node) in link.call("INFO", "server")


def test_requests_and_replies_of_all_sizes_pass(connect: Callable[..., Connection]) -> None:
    with connect() as link:
        values = [b"v" * size for size in (0, 1, 300, 16_383, 16_384, 70_000, 3_000_000)]
        replies = link.pipeline([("SET", f"k{n}", value) for n, value in enumerate(values)])
        assert replies == [b"OK"] * len(values)
        assert link.pipeline([("GET", f"k{n}") for n in range(len(values))]) == values
        assert link.pipeline([("INCR", "n")] * 20_000) == [*range(1, 20_001)]


def test_message_reaches_subscribers_on_either_port(node: Node, connect: Callable[..., Connection]) -> None:
    with connect() as link:
        link.call("SUBSCRIBE", "news")
        for message in (b"short", b"x" * 300_000):
            assert node.call("PUBLISH", "news", message) == 1
            assert link.receive() == [b"message", b"news", message]


def test_plaintext_and_untrusted_clients_are_each_logged_once(node: Node, certificates: Any) -> None:
    with socket.create_connection(("127.0.0.1", tls_port(node)), TIMEOUT_S) as sock:
        sock.sendall(b"PING\r\n")
        assert b"PONG" not in sock.recv(1024)
    wait_until(lambda: "Error accepting a client connection: TLS: wrong version number" in node.log(), "it is logged")
    anonymous = make_context(ca_certs=str(certificates.authority.certificate_path))
    with pytest.raises(ConnectionLostError), Connection("127.0.0.1", tls_port(node), tls=anonymous) as link:
        link.call("PING")
    wait_until(lambda: "TLS: peer did not return a certificate" in node.log(), "it is logged")


def test_client_certificate_requirement_follows_config(node: Node, certificates: Any) -> None:
    anonymous = make_context(ca_certs=str(certificates.authority.certificate_path))
    for setting in ("no", "optional"):
        set_config(node, "tls-auth-clients", setting)
        with Connection("127.0.0.1", tls_port(node), tls=anonymous) as link:
            assert link.call("PING") == b"PONG"
    set_config(node, "tls-auth-clients", "yes")


def test_certificate_reload_keeps_existing_connections(
    node: Node, certificates: Any, connect: Callable[..., Connection]
) -> None:
    def shown(link: Connection) -> Any:
        return link.wire.sock.session.getpeercert()["serialNumber"]  # type: ignore[union-attr]

    with connect() as before:
        renewed = certificates.authority.issue("renewed", ["127.0.0.1"])
        set_config(node, "tls-cert-file", renewed.certificate, "tls-key-file", renewed.key)
        with connect() as after:
            assert shown(before) != shown(after)
            assert before.call("PING") == after.call("PING") == b"PONG"
        with pytest.raises(ResponseError, match=r"Unable to update TLS configuration.*key values mismatch"):
            set_config(node, "tls-key-file", certificates.client.key)
        with connect() as link:
            assert link.call("PING") == b"PONG"


def test_certificate_name_selects_the_user(node: Node, certificates: Any, connect: Callable[..., Connection]) -> None:
    node.call("ACL", "SETUSER", "alice", "on", "+@all", "~*")
    node.call("ACL", "SETUSER", "asleep", "off", "+@all", "~*")
    set_config(node, "tls-auth-clients-user", "CN")
    try:
        for name, user in (("alice", b"alice"), ("asleep", b"default"), ("nobody", b"default")):
            with connect(shown=certificates.authority.issue(name)) as link:
                assert link.call("ACL", "WHOAMI") == user
    finally:
        set_config(node, "tls-auth-clients-user", "off")
    entries = [dict(zip(entry[::2], entry[1::2], strict=True)) for entry in node.call("ACL", "LOG")]
    assert [(entry[b"reason"], entry[b"username"]) for entry in entries] == [
        (b"tls-cert", b"nobody"),
        (b"tls-cert", b"asleep"),
    ]
    assert node.info("stats")["acl_access_denied_tls_cert"] == "2"


def test_session_is_resumed(node: Node, certificates: Any) -> None:
    def connected(session: ssl.SSLSession | None) -> ssl.SSLSocket:
        raw = socket.create_connection(("127.0.0.1", tls_port(node)), TIMEOUT_S)
        sock = chosen.wrap_socket(raw, server_hostname="127.0.0.1", session=session)
        sock.sendall(b"PING\r\n")
        assert sock.recv(64) == b"+PONG\r\n"  # in TLS 1.3 the ticket arrives before the reply
        return sock

    chosen = context(certificates)
    with connected(None) as first, connected(first.session) as second:
        assert (first.session_reused, second.session_reused) == (False, True)


@pytest.mark.requires("openssl")
def test_renegotiation_is_rejected_and_reported(node: Node, connect: Callable[..., Connection]) -> None:
    set_config(node, "tls-auth-clients", "no")
    command = ["openssl", "s_client", "-tls1_2", "-connect", f"127.0.0.1:{tls_port(node)}"]
    with connect() as link, subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as program:
        assert program.stdin is not None
        assert program.stdout is not None
        program.stdin.write(b"PING\r\n")
        program.stdin.flush()
        while b"+PONG" not in program.stdout.readline():
            pass
        program.stdin.write(b"R\n")  # s_client's command to renegotiate
        program.stdin.flush()
        program.stdout.read()
        assert link.call("PING") == b"PONG"
    assert "Closing a client connection: TLS: renegotiation is not allowed" in node.log()
    set_config(node, "tls-auth-clients", "yes")


def test_expired_certificate_affects_only_new_clients(
    node: Node, certificates: Any, connect: Callable[..., Connection]
) -> None:
    expired = certificates.authority.issue("expired", ["127.0.0.1"], valid=timedelta(minutes=-5))
    with connect() as link:
        set_config(node, "tls-cert-file", expired.certificate, "tls-key-file", expired.key)
        with pytest.raises(ConnectionLostError, match=r"certificate has expired"):
            connect()
        wait_until(lambda: "alert certificate expired" in node.log(), "the client's complaint is logged")
        assert link.call("PING") == b"PONG"
    set_config(node, "tls-cert-file", certificates.server.certificate, "tls-key-file", certificates.server.key)


# In-process tests


def in_process(make_node: Any, certificates: Any, **others: str) -> Any:
    return make_node(**certificates.directives(**others)).server


def test_certificate_expiry_is_logged_in_advance_and_when_it_happens(
    make_node: Any, certificates: Any, caplog: pytest.LogCaptureFixture
) -> None:
    day = timedelta(days=1)
    short = certificates.authority.issue("short", valid=20 * day)
    files = {"tls_cert_file": str(short.certificate), "tls_key_file": str(short.key)}
    server = in_process(make_node, certificates, **files)
    told = []
    now_ms = int(time.time() * 1000)
    for days in (0, 5, 7, 19, 21, 22):
        server.clock.unix_ms = now_ms + days * 86_400_000
        caplog.clear()
        server.tls.cron()
        told.append("within 14 days" in caplog.text or ("has expired" in caplog.text and "expired"))
    assert told == [False, False, True, False, "expired", False]


def test_node_is_not_ready_once_its_certificate_has_expired(make_node: Any, certificates: Any) -> None:
    short = certificates.authority.issue("short", valid=timedelta(days=1))
    server = in_process(make_node, certificates, tls_cert_file=str(short.certificate), tls_key_file=str(short.key))
    server.clock.unix_ms = int(time.time() * 1000)
    assert find_unreadiness(server) is None
    server.clock.unix_ms += 2 * 86_400_000
    assert find_unreadiness(server) == "its TLS certificate has expired"


def test_stalled_handshake_times_out(make_node: Any, certificates: Any, caplog: pytest.LogCaptureFixture) -> None:
    server = in_process(make_node, certificates)
    ours, theirs = socket.socketpair()
    with theirs:
        server.handshakes.begin(ours, b"10.1.1.1:5", server._serve)
        server.clock.monotonic_ms += handshakes.HANDSHAKE_MAX_MS - 1
        server.handshakes.cron()
        assert len(server.handshakes) == 1
        server.clock.monotonic_ms += 1
        server.handshakes.cron()
        assert len(server.handshakes) == 0
        assert theirs.recv(1) == b""
    assert "the TLS handshake took too long (addr=10.1.1.1:5)" in caplog.text


def test_handshakes_do_not_starve_blocked_clients(
    make_node: Any, certificates: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    server = in_process(make_node, certificates)
    now_ns = perf_counter_ns()
    begun: list[object] = []

    def work(handshake: object) -> None:
        nonlocal now_ns
        begun.append(handshake)
        now_ns += 2 * low_priority.TIME_SLICE_NS

    monkeypatch.setattr(HOST, "monotonic_ns", lambda: now_ns)
    queue = server.handshakes._waiting
    for _ in range(9):
        queue.add(None, lambda: work(None))
    queue.on_time_slice()
    assert len(begun) == 1
    server.stats.reads_processed += 10
    queue.on_time_slice()  # all clients with pending input have been served
    assert len(begun) == 2
    for _ in range(low_priority.CLIENT_TIME_FACTOR):
        server.stats.reads_processed += EVENTS_PER_POLL
        queue.on_time_slice()
        assert len(begun) == 2
        now_ns += 2 * low_priority.TIME_SLICE_NS
    server.stats.reads_processed += EVENTS_PER_POLL
    queue.on_time_slice()
    assert len(begun) == 3


@pytest.mark.parametrize(
    ("directive", "value", "reason"),
    [
        ("tls_key_file", "", "No tls-key-file configured!"),
        ("tls_cert_file", "/nowhere.crt", "tls-cert-file '/nowhere.crt' can't be read: No such file"),
        ("tls_ca_cert_file", "", "Either tls-ca-cert-file or tls-ca-cert-dir must be specified"),
        ("tls_protocols", "SSLv3", "Invalid tls-protocols specified"),
        ("tls_protocols", "TLSv1.1 TLSv1.3", "tls-protocols can't leave out a version"),
        ("tls_ciphers", "NONSENSE", "No cipher can be selected"),
        ("tls_session_caching", "no", "tls-session-caching can only be switched off with tls-protocols TLSv1.3"),
        *(
            []
            if hasattr(ssl.SSLContext, "set_ciphersuites")  # since Python 3.15
            else [("tls_ciphersuites", "TLS_AES_128_GCM_SHA256", "tls-ciphersuites can't be set")]
        ),
    ],
)
def test_unusable_tls_setting_is_rejected_by_name(
    make_node: Any, certificates: Any, directive: str, value: str, reason: str
) -> None:
    with pytest.raises(ConfigFileError, match=reason):
        in_process(make_node, certificates, **{directive: value})
