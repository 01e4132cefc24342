"""Clusters of real node processes for tests, with helpers for redis-cli."""

import subprocess
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

from pyredis_cluster.admin.connections import Access
from pyredis_cluster.admin.durability import durability_settings
from pyredis_cluster.client.protocol.errors import ClientError
from pyredis_cluster.client.transport.connection import Connection
from pyredis_cluster.local.launcher import LaunchedCluster, NodeCommand, prepare

from .processes import free_port, wait_until

NODES = 6
TOOL_TIMEOUT_S = 300.0
AS_IN_REDIS = (*durability_settings("async", 0).items(),)
"""The directives for async mode and Redis's persistence. Later directives override them."""


class RunningNodes:
    """The node processes of one test module."""

    def __init__(self, local: LaunchedCluster) -> None:
        self.local = local

    @property
    def ports(self) -> list[int]:
        return [node.port for node in self.local.nodes]

    @property
    def port(self) -> int:
        """The address to pass to tools."""
        return self.ports[0]

    def addresses(self) -> list[str]:
        return [f"127.0.0.1:{port}" for port in self.ports]

    def call(self, port: int, *args: str | bytes | int) -> Any:
        """Run a command on one node. Error replies are raised."""
        with Connection("127.0.0.1", port) as link:
            return link.call(*args, timeout_ms=TOOL_TIMEOUT_S * 1000)

    def pipeline(self, port: int, commands: Iterable[Sequence[str | bytes | int]]) -> list[Any]:
        """Run commands on one node. Error replies are returned."""
        with Connection("127.0.0.1", port) as link:
            return link.pipeline(commands, timeout_ms=TOOL_TIMEOUT_S * 1000)

    def node_id(self, port: int) -> str:
        return str(self.call(port, "CLUSTER", "MYID").decode())

    def nodes(self, port: int) -> list[list[str]]:
        """Return a node's CLUSTER NODES, with each line split into fields."""
        return [line.split() for line in self.call(port, "CLUSTER", "NODES").decode().splitlines()]

    def owners(self, port: int) -> dict[int, int]:
        """Map each slot to its owner's port, as seen by one node."""
        found = {}
        for first, last, primary, *_ in self.call(port, "CLUSTER", "SLOTS"):
            found.update(dict.fromkeys(range(first, last + 1), primary[1]))
        return found

    def primaries(self) -> list[int]:
        return [int(words[1].split("@")[0].split(":")[1]) for words in self.nodes(self.port) if "master" in words[2]]

    def slot_count(self, port: int) -> int:
        return sum(owner == port for owner in self.owners(self.port).values())

    def replica_of(self, primary: int) -> int:
        """Return the port of one of a primary's replicas."""
        node_id = self.node_id(primary)
        found = [words for words in self.nodes(primary) if words[3] == node_id and "fail" not in words[2].split(",")]
        return int(found[0][1].split("@")[0].split(":")[1])

    def wait_until_agreed(self) -> None:
        """Wait until all nodes report cluster_state:ok and the same slot map, and all replicas are connected."""

        def agreed() -> bool:
            try:
                fine = all(b"cluster_state:ok" in self.call(port, "CLUSTER", "INFO") for port in self.ports)
                linked = all(b"_link_status:down" not in self.call(port, "INFO", "replication") for port in self.ports)
                maps = {tuple(sorted(self.owners(port).items())) for port in self.ports}
            except ClientError:
                return False
            return fine and linked and len(maps) == 1

        wait_until(agreed, "all nodes agree")

    def run(self, *command: str, text: str | None = None, cwd: Path | None = None) -> subprocess.CompletedProcess[str]:
        """Run a program and return the finished process, with stderr merged into `stdout`."""
        return subprocess.run(
            command,
            input=text,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=TOOL_TIMEOUT_S,
            cwd=cwd,
            check=False,
        )

    def cli(self, *args: str, text: str | None = None) -> str:
        """Run redis-cli against the first node, require success and return its output."""
        done = self.run("redis-cli", "-p", str(self.port), *args, text=text)
        assert done.returncode == 0, done.stdout
        return done.stdout

    def manage(self, verb: str, *args: str, text: str | None = None) -> str:
        """Run `redis-cli --cluster`, require success and return its output."""
        done = self.run("redis-cli", "--cluster", verb, *args, text=text)
        assert done.returncode == 0, done.stdout
        return done.stdout

    def extra_node(self) -> int:
        """Start an additional empty node and return its port."""
        node = self.local.add_node(free_port())
        self.local.start([node], Access())
        return node.port

    def remove(self, port: int) -> None:
        node = self.local.node_at(port)
        self.local.stop([node])
        self.local.remove_node(node)


def start_nodes_in(
    directory: Path,
    settings: Sequence[tuple[str, str]],
    count: int = NODES,
    *,
    base: Sequence[tuple[str, str]] = AS_IN_REDIS,
) -> RunningNodes:
    """Start nodes that have not met each other. Stop them with `local.destroy()`. `base=()` gives true defaults."""
    ports = [free_port() for _ in range(count)]
    local = prepare(directory, ports, "127.0.0.1", [*base, *settings], NodeCommand())
    try:
        local.start(local.nodes, Access())
    except BaseException:
        local.destroy()
        raise
    return RunningNodes(local)
