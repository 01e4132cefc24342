"""Only the socket's peer can make a client local, as the `enable-*` directives require."""

import socket
from unittest.mock import Mock

import pytest
from pyredis_cluster.client.protocol.resp import encode_commands
from pyredis_cluster.node.execution.dispatch.replay import Replayer

from tests.bench.inprocess import in_process_node
from tests.support.node import Node

LOCAL, REMOTE = b"127.0.0.1:5", b"10.0.0.1:5"
DIRECTIVES = dict.fromkeys(("enable_debug_command", "enable_module_command", "enable_protected_configs"), "local")
COMMANDS = {
    b"DEBUG SLEEP 0": b"DEBUG command not allowed",
    b"MODULE LOAD /missing.py": b"MODULE command not allowed",
    b"CONFIG SET dbfilename other.rdb": b"protected config",
}


@pytest.mark.parametrize("peer", [LOCAL, b"[::1]:5", REMOTE])
@pytest.mark.parametrize("named", [None, LOCAL, REMOTE, b"/tmp/s:0"])
def test_address_named_by_a_gateway_can_only_withdraw_local_access(peer: bytes, named: bytes | None) -> None:
    with in_process_node(**DIRECTIVES) as node:
        sock = node.connection.sock
        node.connection.sock = Mock(wraps=sock, family=socket.AF_INET)
        node.connection.peer = node.connection.client.peer = peer
        if named is not None:
            handshake = [
                b"CLUSTER",
                b"GATEWAY",
                b"UPSTREAM",
                named,
                b"default",
                b"",
                b"",
                node.server.cluster.core.myself.id.encode(),
            ]
            assert node.exchange(encode_commands([handshake])).startswith(b"+")
        for command, rejection in COMMANDS.items():
            is_allowed = rejection not in node.exchange(encode_commands([command.split()]))
            assert is_allowed == (peer != REMOTE and named in (None, LOCAL))


def test_primary_is_not_local() -> None:
    node, errors = Node(**DIRECTIVES), []
    Replayer(node.server.create_replay_client(), lambda reply, name: errors.append(reply)).apply(
        [command.split() for command in COMMANDS]
    )
    assert all(rejection in error for rejection, error in zip(COMMANDS.values(), errors, strict=True))
