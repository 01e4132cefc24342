"""A blocking XREAD with a relative ID is not resent once it may have blocked."""

from typing import Any

import pytest
from pyredis_cluster import ClusterClient
from pyredis_cluster.client.protocol.errors import ClientError, ConnectionLostError
from pyredis_cluster.client.transport.socket_stream import Address

from tests.client.conftest import TestCluster

from .test_operations import LOW, B, first_times
from .test_retries import ASK, LOST, MOVED, REFUSED, SIBLING, TRYAGAIN, failing

TAIL_READ = (b"XREAD", b"BLOCK", b"0", b"STREAMS", LOW, b"$")


@pytest.mark.parametrize("position", ["$", "+"])
@pytest.mark.parametrize("error", [ASK, MOVED, TRYAGAIN, LOST], ids=str)
def test_interrupted_tail_read_raises(error: ClientError, position: str) -> None:
    interrupt = first_times(1, b"XREAD", error)

    def answer(address: Address, command: list[bytes]) -> Any:
        return interrupt(address, command) if b"BLOCK" in command else NotImplemented

    cluster = failing(retry_writes=True)
    cluster.rules.append(answer)
    with pytest.raises(ConnectionLostError, match="explicit ID"):
        cluster.execute("XREAD", "BLOCK", 0, "STREAMS", LOW, SIBLING, position, "1-1")


@pytest.mark.parametrize("error", [ASK, MOVED, TRYAGAIN, REFUSED], ids=str)
def test_tail_read_rejected_on_arrival_is_retried(error: ClientError) -> None:
    assert failing((2, b"XREAD", error)).pipeline(TAIL_READ, ("GET", SIBLING)) == [b"OK", None]


def test_probe_and_tail_read_each_get_asking() -> None:
    cluster = failing((2, b"XREAD", ASK))
    cluster.execute(*TAIL_READ)
    assert [command[0] for address, command in cluster.log if address == B] == [b"ASKING", b"XREAD"] * 2


@pytest.mark.parametrize("line", ["XREAD BLOCK 0 STREAMS $ 1-1", "XREAD STREAMS k +"])
def test_lost_xread_is_retried_if_it_cannot_skip_entries(line: str) -> None:
    assert failing((1, b"XREAD", LOST)).execute(*line.split()) == b"OK"


def test_tail_read_follows_a_stale_slot_map(our_nodes: TestCluster) -> None:
    with ClusterClient(*our_nodes.addresses[0]) as client:
        entry_id = client.xadd("a", {"f": "v"})
        client.operations.router.slots.move(client.keyslot("a"), our_nodes.addresses[0])
        assert client.xread({"a": "+"}, block=10) == [[b"a", [(entry_id, {b"f": b"v"})]]]
