"""Where each command without keys goes, generated from the node's command table."""

from collections.abc import Iterator
from random import Random
from typing import Any

import hiredis
import pytest
from pyredis_cluster.client.core.operations import Operations
from pyredis_cluster.client.core.plans import Command
from pyredis_cluster.client.core.routing import Deployment, Router
from pyredis_cluster.client.core.slot_map import Shard
from pyredis_cluster.client.core.transactions import TransactionState
from pyredis_cluster.client.protocol.errors import NotRoutableError
from pyredis_cluster.client.transport.options import ClientOptions

from tests.support.node import Node

SERVERS = [("a", 1), ("b", 1)]
ANY_SERVER = ("command", "echo", "time")
CHANNEL_SERVER = ("publish", "pubsub|channels", "pubsub|numpat", "pubsub|numsub")
BY_SLOT = ("spublish", "clusterscan", "debug|object")
FOR_THE_TRANSACTION = ("ping", "wait", "waitaof", "script|load", "script|exists")


class OfflineOperations(Operations):
    """Gets its COMMAND INFO from an in-process node."""

    def __init__(self, deployment: Deployment) -> None:
        super().__init__(Router(SERVERS, ClientOptions(), Random(0)), lambda: 0)
        self.router.adopt([(0, 8191, Shard(SERVERS[0])), (8192, 16383, Shard(SERVERS[1]))], 0, deployment)
        self.node = Node()
        table = self.node.server.table.original.values()
        self.keyless = [each for each in table if not each.has_keys and not each.subcommands]

    def ask(self, payload: bytes) -> Any:
        yield from ()
        reader = hiredis.Reader()
        reader.feed(payload)
        return self.node.ask(*reader.gets())

    def refresh_nodes(self, *, is_urgent: bool = False) -> Iterator[Any]:
        yield from ()

    def reaches_one_server(self, name: str, mode: str) -> bool:
        command = Command([*name.encode().split(b"|"), b"x", b"0"])
        try:
            if mode == "multi":
                (transaction := TransactionState(self)).check(command.args)
                steps = transaction.execute([command])
            else:
                steps = self.pipeline([command]) if mode == "pipeline" else self.execute(command)
            return len(next(steps).batches) == 1
        except NotRoutableError:
            return False


@pytest.mark.parametrize("mode", ["single", "pipeline", "multi"])
def test_ring_sends_a_keyless_command_to_all_servers_or_to_none(mode: str) -> None:
    ring = OfflineOperations(Deployment.RING)
    names = [each.name for each in ring.keyless] + ["eval", "evalsha", "fcall", "eval_ro", "evalsha_ro", "fcall_ro"]
    allowed = {*ANY_SERVER, *CHANNEL_SERVER, *BY_SLOT, *(FOR_THE_TRANSACTION if mode == "multi" else ())}
    checked = [name for name in names if allowed.isdisjoint([name, name.partition("|")[0]])]
    assert {"ft.search", "ts.mrange", "info"} < {*checked}
    assert not [name for name in checked if ring.reaches_one_server(name, mode)]


@pytest.mark.parametrize("mode", ["single", "pipeline", "multi"])
def test_cluster_client_follows_the_tips_that_say_how_to_merge_replies(mode: str) -> None:
    cluster = OfflineOperations(Deployment.CLUSTER)
    allowed = {"ping", "client|setname", "client|setinfo", *(FOR_THE_TRANSACTION if mode == "multi" else ())}
    for command in cluster.keyless:
        tips = " ".join(command.tips)
        is_mergeable = "readonly" in command.flags or ("response_policy" in tips and "special" not in tips)
        if "request_policy:all" in tips and is_mergeable and command.name not in allowed:
            assert not cluster.reaches_one_server(command.name, mode), command.name
