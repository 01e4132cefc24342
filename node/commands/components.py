"""Variants of the `command` decorator, for handlers that take a component before `(client, args)`.

The server passes the component once, at start-up. mypy checks that it has it, and that the handler accepts it.
"""

from collections.abc import Callable

from ..execution.client import Client
from ..execution.command import CommandDecorator
from ..server.base import Server
from ..server.data_node import DataNode
from ..server.dataless import SentinelServer


def _taking[S: Server, T](
    kind: type[S], get: Callable[[S], T]
) -> CommandDecorator[Callable[[T, Client, list[bytes]], bytes]]:
    def get_component(server: Server) -> T:
        assert isinstance(server, kind), f"the command needs a {kind.__name__}"
        return get(server)

    return CommandDecorator(get_component)


acl_command = _taking(Server, lambda server: server.users)
latency_command = _taking(Server, lambda server: server.latency)
observation_command = _taking(Server, lambda server: server.observation)
pubsub_command = _taking(Server, lambda server: server.pubsub)

aof_command = _taking(DataNode, lambda node: node.append_only)
eviction_command = _taking(DataNode, lambda node: node.eviction)
replication_command = _taking(DataNode, lambda node: node.replication)
script_command = _taking(DataNode, lambda node: node.scripting)

# Commands that span several components take the whole server.
server_command = _taking(Server, lambda server: server)
node_command = _taking(DataNode, lambda node: node)
sentinel_command = _taking(SentinelServer, lambda server: server)
