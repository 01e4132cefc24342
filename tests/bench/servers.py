"""Start and stop the servers under test, and read their CPU and memory use."""

import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

import psutil
from pyredis_cluster.admin.connections import Access, AdminConnection
from pyredis_cluster.admin.plan import Address
from pyredis_cluster.admin.topology import parse_info
from pyredis_cluster.admin.waiting import wait_for
from pyredis_cluster.errors import LaunchError, OperatorError
from pyredis_cluster.gossip.model.slots import SLOT_COUNT
from pyredis_cluster.local.ports import PortClaims

HOST = "127.0.0.1"
TIMEOUT_S = 60.0
DEFAULT_USER = Access(timeout_ms=TIMEOUT_S * 1000)

Programs = Mapping[str, Sequence[str]]
"""The command line of each server under test, by name."""

Samples = dict[str, list[float]]
"""One measurement per round for each server, by name."""


@dataclass(frozen=True, slots=True)
class Server:
    """A running server and a connection to it."""

    process: psutil.Popen
    link: AdminConnection

    @property
    def port(self) -> int:
        return self.link.address.port

    def info(self) -> dict[str, str]:
        return parse_info(self.link.text("INFO"))

    def read_setting(self, name: str) -> str:
        return str(self.link.call("CONFIG", "GET", name)[1].decode())

    def cpu_ns(self) -> int:
        return read_cpu_ns(self.process.pid)

    def rss_bytes(self) -> int:
        return self.process.memory_info().rss


def read_cpu_ns(pid: int) -> int:
    """Return the user and system time of all threads. psutil counts in ticks, which are too coarse."""
    return sum(int(path.read_text().split()[0]) for path in Path(f"/proc/{pid}/task").glob("*/schedstat"))


def connect(port: int, access: Access = DEFAULT_USER) -> AdminConnection:
    return AdminConnection(Address(HOST, port), access)


@contextmanager
def run_server(program: Sequence[str], directives: Mapping[str, str] | None = None) -> Iterator[Server]:
    """Yield a ready server without persistence, in async mode. Afterwards, kill it and delete its files."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="pyredis-bench-")))
        (port,) = stack.enter_context(PortClaims(HOST)).choose(1)
        mode = {"cluster-durability": "async"} if "pyredis_cluster.node" in program else {}
        directives = {"port": str(port), "bind": HOST, "save": "", **mode, **(directives or {})}
        arguments = [word for name, value in directives.items() for word in (f"--{name}", value)]
        log_path = directory / "log"
        with log_path.open("w") as log:
            # Linux can share CPU time by session, so each server gets its own, as a daemon would.
            process = psutil.Popen(
                [*program, *arguments], cwd=directory, stdout=log, stderr=log, start_new_session=True
            )
        stack.callback(_kill, process)
        link = stack.enter_context(closing(connect(port)))

        def ping() -> str | None:
            if process.poll() is not None:
                raise LaunchError(f"{' '.join(program)} exited during start-up:\n{log_path.read_text()}")
            try:
                link.call("PING")
            except OperatorError as error:
                return str(error)
            return None

        wait_for(ping, TIMEOUT_S)
        yield Server(process, link)


def form_shard(primary: Server, replica: Server, *others: Server) -> None:
    """Make a cluster of new nodes, in which `primary` has all slots, and wait until `replica` is in sync."""
    nodes = primary, replica, *others
    primary.link.call("CLUSTER", "ADDSLOTSRANGE", 0, SLOT_COUNT - 1)
    for node in nodes[1:]:
        node.link.call("CLUSTER", "MEET", HOST, primary.port)

    def describe_joining() -> str | None:
        for node in nodes:
            view = node.link.text("CLUSTER", "NODES")
            is_complete = view.count("\n") == len(nodes) and "learner" not in view and "handshake" not in view
            if not is_complete or "cluster_state:ok" not in node.link.text("CLUSTER", "INFO"):
                return f"the node on port {node.port} is still joining"
        return None

    wait_for(describe_joining, TIMEOUT_S)
    replica.link.call("CLUSTER", "REPLICATE", primary.link.text("CLUSTER", "MYID"))
    wait_for_replica(primary, replica)


def wait_for_replica(primary: Server, replica: Server) -> None:
    """Wait until `replica` acknowledges writes and, in sync mode, is in the in-sync set."""

    def describe_syncing() -> str | None:
        primary.link.call("SET", "k", "before")
        is_listed = replica.info().get("cluster_sync_state", "in_sync") == "in_sync"
        return None if primary.link.call("WAIT", 1, 100) and is_listed else "the replica is not in sync"

    wait_for(describe_syncing, TIMEOUT_S)


def _kill(process: psutil.Popen) -> None:
    if process.poll() is None:
        process.kill()
        process.wait()
