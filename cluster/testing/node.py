"""One node, as a test sees it, and what a test can do to it."""

from __future__ import annotations

from typing import Any
from urllib.parse import quote

from pyredis_cluster.client.protocol.resp import Argument

from ..errors import OperatorError
from ..local import processes
from ..local.launcher import LocalNode as NodeProcess
from .ensemble import HOST, RECORDED_MAX, Ensemble, Managed, Settings


class Node:
    """A node: a process of its own. `host` and `port`, or `url`, are for clients.

    Methods return when what they do has taken effect. They raise OperatorError where it can't be done.
    """

    def __init__(self, ensemble: Ensemble, place: int) -> None:
        self._ensemble = ensemble
        self._place = place

    def __repr__(self) -> str:
        place = f" {self.host}:{self.port}" if self._ensemble.links else ""
        return f"<{type(self).__name__}{place}>"

    @property
    def _node(self) -> NodeProcess:
        return self._ensemble.local.nodes[self._place]

    @property
    def _process(self) -> processes.ProcessHandle:
        process = self._node.process
        assert process is not None, "a started node has one"
        return process

    host = HOST

    @property
    def port(self) -> int:
        """The port for clients. It stays the same when the node is started again, or replaced."""
        return self._node.port

    @property
    def url(self) -> str:
        """`redis://127.0.0.1:PORT`, with the password if `requirepass` is set."""
        password = self._ensemble.access.password
        login = "" if password is None else f":{quote(password, safe='')}@"
        return f"redis://{login}{self.host}:{self.port}"

    @property
    def pid(self) -> int:
        """The process's id. It changes with each start."""
        return self._process.pid

    @property
    def alive(self) -> bool:
        """Whether the process is there, frozen or not."""
        return self._node.alive

    @property
    def responsive(self) -> bool:
        """Whether the process is there and not frozen."""
        return self._ensemble.responsive(self._place)

    @property
    def log(self) -> str:
        """What the node has written to its log."""
        return self._ensemble.local.log_path(self.port).read_text(errors="replace")

    @property
    def commands_seen(self) -> list[list[str]]:
        """The commands that applications sent to this node, as `LocalCluster.commands_seen`."""
        return self._ensemble.recorded([self._place])

    def call(self, *args: Argument) -> Any:
        """call("CONFIG", "GET", "maxmemory") -> this node's reply, in bytes, whichever slot a key is in.

        Errors: NodeRefused for an error reply, NodeUnreachable.
        """
        with self._ensemble.lock:
            return self._ensemble.links[self._place].call(*args)

    def kill(self) -> None:
        """kill(): kill -9. In a cluster, a replica of it takes over by itself."""
        self._ensemble.hurt = True
        processes.kill([self._process])
        self._hang_up()

    def freeze(self) -> None:
        """freeze(): the process stops (SIGSTOP) but keeps its connections: clients wait until they give up.

        In a cluster, a replica takes over after `cluster-node-timeout`: 2,000 ms unless the settings say otherwise.
        """
        self._ensemble.hurt = True
        self._set_frozen(True)

    def thaw(self) -> None:
        """thaw(): a frozen node goes on."""
        self._set_frozen(False)

    def _set_frozen(self, frozen: bool) -> None:
        if not processes.set_frozen(self._process, frozen=frozen):
            raise OperatorError(f"the node on port {self.port} doesn't run")

    def fail_next(self, command: str, error: str, count: int = 1) -> None:
        """fail_next("GET", "LOADING please wait"): this node answers the next GET with that error.

        The command isn't run. `error` begins with its code, such as OOM, LOADING or READONLY; without one it is ERR.
        `count`: so many calls. A subcommand is named as in "CLIENT|LIST". The name is the one that the client sends,
        which `commands_seen` shows: redis-py's `incr` sends INCRBY.
        """
        self.call("DEBUG", "FAIL-NEXT", command, error, count)

    def slow(self, ms: int) -> None:
        """slow(200): each command on data waits 200 ms before it runs, each client's by itself; 0 ends that.

        Connecting, and what clients ask about the server, takes no longer.
        """
        self.call("DEBUG", "DELAY", ms)

    def fill_memory(self, *, full: bool = True) -> None:
        """fill_memory(): commands that may need memory get the error OOM, as if `maxmemory` were reached.

        `full=False` ends that.
        """
        self.call("DEBUG", "FULL-MEMORY", int(full))

    def _hang_up(self) -> None:
        with self._ensemble.lock:
            self._ensemble.links[self._place].close()

    def restart(self) -> None:
        """restart(): start it again; if it still runs, it's stopped in order before (SIGTERM).

        It then has what was saved, as `save` and `appendonly` in the settings say. In a cluster it comes back as a
        replica if another node has taken its place; `LocalCluster.wait_until_ok` waits until it is in sync.
        """
        self._ensemble.hurt = True
        local = self._ensemble.local
        local.stop([self._node])
        self._hang_up()
        local.start([self._node], self._ensemble.access)
        self.call("DEBUG", "RECORD", RECORDED_MAX)


class LocalNode(Node, Managed):
    """LocalNode(settings={"maxmemory": "10mb"}): a single server without a cluster, on a free port.

        with LocalNode() as node:
            client = redis.Redis.from_url(node.url)

    `settings` are directives of redis.conf; `port` is for applications that expect it at a certain one. It ends with
    the `with` block, or `stop`, and in any case with the process that started it.
    """

    def __init__(self, *, settings: Settings | None = None, port: int | None = None) -> None:
        super().__init__(Ensemble(1, None, settings, port), 0)

    def expire_now(self, *keys: str | bytes) -> None:
        """expire_now("session:7"): the key's time to live has just ended, whether it had one or not."""
        self.call("DEBUG", "EXPIRE", *keys)

    def describe(self) -> str:
        """describe() -> what the report of a failed test shows: the state, the last commands, the end of the log."""
        from .report import describe  # which imports much that no other test needs

        state = "runs" if self.responsive else "is frozen" if self.alive else "doesn't run"
        return describe(f"the node on port {self.port} {state}", self.commands_seen, self._ensemble.local)
