"""DEBUG CUT-OFF."""

from typing import TYPE_CHECKING
from unittest.mock import Mock

from pyredis_cluster.node.networking.outgoing import Outgoing

if TYPE_CHECKING:
    from tests.support.node import Node


def test_cut_off_ends_when_one_lost_connection_closes_another(node: Node) -> None:
    node.server.connector.cut_off(frozenset({1, 2}))
    second = Outgoing(node.server.connector, Mock(), ("127.0.0.1", 2))
    first = Outgoing(node.server.connector, Mock(on_lost=lambda *_: second.close()), ("127.0.0.1", 1))
    assert node.server.connector.silence_if_unreachable(first)
    assert node.server.connector.silence_if_unreachable(second)
    node.server.connector.cut_off(frozenset())
    assert not node.server.connector.silenced
