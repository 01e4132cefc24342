"""Large replies take bounded memory, and get the same treatment through the gateway as on the data port."""

import pytest
from pyredis_cluster.client.protocol.resp import encode_commands

from .support import CLOSED, Deployment, info

MEGABYTE = 1 << 20
LIMIT_BYTES = 64 * MEGABYTE
TOO_LARGE = f"-ERR the reply would be larger than {LIMIT_BYTES} bytes: request less data at a time"


def peak_bytes(gateway: Deployment) -> int:
    return max(int(info(node, "memory")["used_memory_peak"]) for node in (gateway.near, gateway.far))


@pytest.mark.parametrize("through_gateway", [True, False])
def test_pipeline_may_return_more_than_one_reply_may(gateway: Deployment, through_gateway: bool) -> None:
    size_bytes, count = 9 * MEGABYTE, 12
    gateway.connect(f"SETRANGE a {size_bytes - 1} x", f"CONFIG SET maxmemory {LIMIT_BYTES}")
    for setup in ([], ["HELLO 3", "CLIENT TRACKING ON"]):
        client = gateway.connect(*setup, port=gateway.port if through_gateway else gateway.far.port)
        sizes = [size for number in range(1, count + 1) for size in (size_bytes, number)]
        client.send(*(f"GETRANGE a 0 {size - 1}" for size in sizes))
        assert [len(client.read()) for _ in sizes] == sizes


@pytest.mark.parametrize("through_gateway", [True, False])
def test_client_can_write_a_whole_pipeline_before_it_reads(gateway: Deployment, through_gateway: bool) -> None:
    client = gateway.connect(port=gateway.port if through_gateway else gateway.far.port)
    values = [f"{number:02}" * (MEGABYTE // 2) for number in range(50)]
    client.sock.sendall(encode_commands([b"ECHO", value.encode()] for value in values))
    assert all(client.read() == value for value in values)


def test_limit_applies_to_the_sum_of_a_split_read(gateway: Deployment) -> None:
    client = gateway.connect(*(f"SETRANGE {key} {MEGABYTE - 1} x" for key in "ab"), "WATCH a")
    gateway.connect(f"CONFIG SET maxmemory {LIMIT_BYTES}")
    assert client.call("MGET" + " a b" * 40) == TOO_LARGE
    assert peak_bytes(gateway) < 2 * LIMIT_BYTES
    assert client.pipeline("MULTI", "STRLEN a", "EXEC") == ["OK", "QUEUED", [MEGABYTE]]
    assert [len(value) for value in client.call("MGET a b a")] == [MEGABYTE] * 3


def test_hard_limit_applies_to_the_sum_of_a_keyspace_read(gateway: Deployment) -> None:
    client = gateway.connect(*(f"SET {{{tag}}}{number}{'x' * 10_000} 1" for tag in "ab" for number in range(8)))
    for node in (gateway.near, gateway.far):  # The catalog takes no limit that is this low.
        node.call("CONFIG", "SET", "client-output-buffer-limit", "normal 120kb 0 0")
    assert len(client.call("KEYS {a}*")) == 8
    assert client.call("KEYS *") == CLOSED
