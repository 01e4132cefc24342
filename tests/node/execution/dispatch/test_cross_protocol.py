"""Protection against cross-protocol attacks: no part of an HTTP request is executed."""

from contextlib import nullcontext

import pytest
from pyredis_cluster.client.protocol.resp import encode_commands
from pyredis_cluster.node.execution.dispatch.cross_protocol import LOG_INTERVAL_MS

from tests.bench.inprocess import in_process_node
from tests.node.native.pure_python import python_methods

ATTACK = b"SET pwned yes\r\n"
REQUESTS = {
    "post": b"POST / HTTP/1.1\r\nHost: 127.0.0.1:7000\r\nContent-Length: 15\r\n\r\n" + ATTACK,
    "host": b"GET / HTTP/1.1\r\nhost: 127.0.0.1:7000\r\n\r\n" + ATTACK,
    "array": encode_commands([[b"Post", b"/"], [b"SET", b"pwned", b"yes"]]),
    "in a transaction": b"MULTI\r\nHost: x\r\n" + ATTACK + b"EXEC\r\n",
}


@pytest.mark.parametrize("name", REQUESTS)
@pytest.mark.parametrize("plane", [nullcontext, python_methods], ids=["as built", "python"])
def test_http_request_closes_connection_without_running_commands(plane: type, name: str) -> None:
    with plane(), in_process_node() as node:
        assert node.exchange(REQUESTS[name]) == b""
        assert node.connection.closed
        assert not node.server.clients
        assert node.server.keyspace.databases[0].get_raw(b"pwned") is None


def test_one_attempt_a_minute_is_logged_with_its_address(caplog: pytest.LogCaptureFixture) -> None:
    with in_process_node() as node:
        client, clock, flags = node.connection.client, node.server.clock, node.server.dispatcher._http_requests
        for wait_ms, logged in ((0, 1), (LOG_INTERVAL_MS - 1, 1), (1, 2)):
            clock.monotonic_ms += wait_ms
            flags.abort(client)
            assert len(caplog.records) == logged
    assert "SECURITY ATTACK" in caplog.text
    assert "in-process:0" in caplog.text
