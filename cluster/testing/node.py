"""The nodes of a test cluster, and the faults that a test can inject into them."""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from datetime import timedelta
from math import inf
from typing import Any

from pyredis_cluster.client.protocol.resp import Argument

from ..errors import NodeUnreachable, OperatorError
from ..local import processes
from ..local.launcher import LaunchedNode
from .faults.injector import Rule
from .group import HOST, RECORDED_MAX, Lifecycle, Modules, NodeGroup, Settings, Users
from .supervisor import Handle, supervised

CALL_TIMEOUT_MS = 30_000.0
"""A command may wait for other shards or for an index, for up to `fan-out-timeout-ms`."""


class Node(Handle):
    """One node process, such as an element of `LocalCluster.nodes`.

    Methods return once their effect is in place, and raise `OperatorError` if they fail.

    Attributes:
        host: The host for clients, which is always 127.0.0.1.
    """

    _COPIED = ("_group", "_index")

    def __init__(self, group: NodeGroup, place: int) -> None:
        self._group = group
        self._index = place
        group.handles.append(self)

    def __repr__(self) -> str:
        place = f" {self.host}:{self.port}" if self._group.supervisor else ""
        return f"<{type(self).__name__}{place}>"

    @property
    def _node(self) -> LaunchedNode:
        return self._group.local.nodes[self._index]

    @property
    def _process(self) -> processes.ProcessHandle:
        process = self._node.process
        assert process is not None, "the node has been started"
        return process

    host = HOST

    @property
    @supervised
    def port(self) -> int:
        """The client port. It stays the same across restarts and resets."""
        return self._node.port

    @property
    def url(self) -> str:
        """The node's URL, including the password and the TLS files if it needs them."""
        return self.url_for("default")

    @supervised
    def url_for(self, user: str) -> str:
        """Return `url` with the name and password of one of the `users`.

        Raises:
            OperatorError: If there is no such user.
        """
        return self._group.url(self.port, user)

    @property
    @supervised
    def pid(self) -> int:
        """The process ID, which changes on each restart."""
        return self._process.pid

    @property
    @supervised
    def alive(self) -> bool:
        """Whether the process exists, frozen or not."""
        return self._node.alive

    @property
    @supervised
    def responsive(self) -> bool:
        """Whether the process exists and is not frozen."""
        return self._group.responsive(self._index)

    @property
    @supervised
    def log(self) -> str:
        """The contents of the node's log."""
        return self._group.local.log_path(self.port).read_text(errors="replace")

    @property
    @supervised
    def commands_seen(self) -> list[list[str]]:
        """The commands that clients have sent to this node. See `LocalCluster.commands_seen`."""
        return self._group.recorded([self._index])

    @supervised
    def call(self, *args: Argument) -> Any:
        """Run a command on this node, without following redirects. `inject`, `fail_next` and `slow` ignore it.

        Args:
            *args: The command and its arguments, such as `"CONFIG", "GET", "maxmemory"`.

        Returns:
            The raw RESP2 reply, with strings as `bytes`.

        Raises:
            NodeRefused: If the reply is an error.
            NodeUnreachable: If the node does not respond.
        """
        with self._group.lock:
            return self._group.connection(self._index).call(
                *args, timeout_ms=CALL_TIMEOUT_MS if self.responsive else None
            )

    @supervised
    def _cut_off(self, ports: Sequence[int]) -> None:
        self._group.is_tainted |= bool(ports)
        try:
            self.call("DEBUG", "CUT-OFF", *ports)
        except NodeUnreachable:  # In sync mode, a primary that can no longer commit closes the connections that wait.
            self.call("DEBUG", "CUT-OFF", *ports)

    @supervised
    def kill(self) -> None:
        """Kill the process with SIGKILL. In a cluster, one of its replicas then takes over."""
        self._group.is_tainted = True
        processes.kill([self._process])
        self._group.disconnect(self._index)

    @supervised
    def freeze(self) -> None:
        """Stop the process with SIGSTOP. Its connections stay open, so clients wait until they time out.

        In a cluster, a replica takes over after `cluster-node-timeout` (2,000 ms by default).
        """
        self._group.is_tainted = True
        self._set_frozen(True)

    @supervised
    def thaw(self) -> None:
        """Resume a frozen node."""
        self._set_frozen(False)
        self._group.injector.update_links()

    def _set_frozen(self, frozen: bool) -> None:
        if not processes.set_frozen(self._process, frozen=frozen):
            raise OperatorError(f"the node on port {self.port} is not running")

    @supervised
    def fail_next(self, command: str, error: str, count: int = 1) -> None:
        """Answer the next calls of a command with an error instead of running it.

        Under the fixtures, the test fails if no call got the error.

        Args:
            command: The name that the client sends, as shown in `commands_seen`. For example, redis-py's `incr` sends
                INCRBY. Write a subcommand as `"CLIENT|LIST"`.
            error: The error message. It may start with a code such as OOM, LOADING or READONLY. The default code is
                ERR.
            count: The number of calls that fail. 0 withdraws an earlier `fail_next`.

        Raises:
            ValueError: If the node has no such command.
        """
        code, _, message = error.partition(" ")
        label = f"fail_next({command.upper()!r}) on port {self.port}"
        reply = (message, code) if code.isupper() and message else (error, "ERR")
        self._replace_rule(
            Rule(label=label, command=self._group.resolve_command(command, self._index), count=count, error=reply)
        )

    def _replace_rule(self, rule: Rule) -> None:
        if rule.count < 0 or rule.hold_s < 0:
            raise ValueError("a count or a delay cannot be negative")
        injector, address = self._group.injector, self._group.connections[self._index].address
        injector.remove_from_node(address, rule.command)
        if rule.count and rule.hold_s:
            injector.add(replace(rule, node=address))

    @supervised
    def slow(self, ms: int | timedelta) -> None:
        """Delay every data command, independently for each client. Connecting and server commands are not delayed.

        Args:
            ms: The delay in milliseconds, or as a timedelta. 0 removes it.
        """
        delay_s = ms.total_seconds() if isinstance(ms, timedelta) else ms / 1000
        self._replace_rule(Rule("hold-request", count=inf, hold_s=delay_s))

    def fill_memory(self, *, full: bool = True) -> None:
        """Reject commands that may use memory with OOM, as if `maxmemory` had been reached.

        Args:
            full: False returns the node to normal.
        """
        self.call("DEBUG", "FULL-MEMORY", int(full))

    @supervised
    def restart(self) -> None:
        """Start the node again. If it is running, stop it first with SIGTERM.

        It reloads what it had saved, according to its `save` and `appendonly` settings. In a cluster it returns as a
        replica if another node has taken over. Call `LocalCluster.wait_until_ok` to wait until it is in sync.
        """
        self._group.is_tainted = True
        local = self._group.local
        local.stop([self._node])
        self._group.disconnect(self._index)
        local.start([self._node], self._group.access)
        self.call("DEBUG", "RECORD", RECORDED_MAX)
        self._group.injector.update_links()


def partition(nodes: Sequence[Node], sides: Iterable[Iterable[Node]]) -> None:
    """Cut each responsive node off from those on other sides. The nodes that are on no side form one more."""
    side_of = {node: number for number, side in enumerate(sides) for node in side}
    ports = {node: node.port for node in nodes}
    for node in nodes:
        if node.responsive:
            node._cut_off([port for other, port in ports.items() if side_of.get(other) != side_of.get(node)])


class LocalNode(Node, Lifecycle):
    """A standalone server process on 127.0.0.1.

    Start it with a `with` or `async with` block, or with `start`. It never outlives the process that started it.

    ```python
    with LocalNode(settings={"maxmemory": "10mb"}) as node:
        client = redis.Redis.from_url(node.url)
    ```

    Args:
        settings: redis.conf directives.
        port: The client port. By default, a free port is chosen.
        tls: Whether to accept only TLS, with generated certificates.
        password: The default user's password.
        users: Further ACL users and their rules. Each is enabled and gets a random password: see `url_for`.
        modules: Python modules to load, each as a file, an import path or an imported module.
    """

    _COPIED = Node._COPIED

    def __init__(
        self,
        *,
        settings: Settings | None = None,
        port: int | None = None,
        tls: bool = False,
        password: str | None = None,
        users: Users | None = None,
        modules: Modules = (),
    ) -> None:
        super().__init__(
            NodeGroup(1, None, settings, port, tls=tls, password=password, users=users, modules=modules), 0
        )

    @supervised
    def describe(self) -> str:
        """Return the node's state, last commands and last log lines, as shown for a failed test."""
        from .report import describe  # slow to import, and needed only after a failure

        state = "is running" if self.responsive else "is frozen" if self.alive else "is not running"
        return describe(f"the node on port {self.port} {state}", self.commands_seen, self._group.local)
