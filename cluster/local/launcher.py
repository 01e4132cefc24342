"""Local clusters: node processes on this machine, described by DIR/cluster.json for later commands.

Whatever is started here and fails is stopped here: an error leaves no process behind.
"""

from __future__ import annotations

import json
import secrets
import shutil
import socket
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from pyredis_cluster.client.protocol.errors import ResponseError
from pyredis_cluster.gossip.model.member import WITNESS, NodeRecord
from pyredis_cluster.gossip.model.nodes_conf import initial_text
from pyredis_cluster.gossip.model.slot_set import range_mask

from .._util import interrupts
from .._util.files import write_atomically
from .._util.invocation import own_command
from ..admin.connections import Access, NodeLink, TlsFiles
from ..admin.plan import Address, ShardLayout
from ..admin.topology import Member
from ..admin.waiting import READY_TIMEOUT_S, unready, wait_until_members
from ..errors import LaunchError, NodeRefused, NodeUnreachable
from . import processes, registry
from .certificates import Authority
from .fork_server import ForkServer
from .ports import BUS_PORT_OFFSET, GATEWAY_PORT_OFFSET, reachable_host, require_free_ports
from .processes import ProcessHandle

DEFAULT_DIRECTORY = Path(".pyredis-cluster")
DESCRIPTION_NAME = "cluster.json"
DESCRIPTION_VERSION = 1
SECRET_NAME = "cluster.secret"
TLS_NAME = "tls"
CONFIG_NAME = "redis.conf"
NODES_FILE_NAME = "nodes.conf"
DATABASES = 16
"""As many as a single server has. All but the first are whole: there every command works."""
LOG_NAME = "node.log"
IGNORE_NAME = ".gitignore"
IGNORE_TEXT = "# Made by pyredis-cluster: data, logs and the secret of a local cluster.\n*\n"

NODES_MAX = 1_000
PORTS_TRIED_MAX = 100
SECRET_BYTES = 32
NODE_ID_BYTES = 20
START_TIMEOUT_S = 30.0
_START_POLL_S = 0.01
_START_CALL_TIMEOUT_MS = 1_000.0
_LOG_TAIL_LINES = 12
# Directives that make the cluster what it is; --set can't change them under our feet.
RESERVED_DIRECTIVES = frozenset(
    {
        "port",
        "tls-port",
        "tls-cluster",
        "bind",
        "dir",
        "daemonize",
        "include",
        "cluster-enabled",
        "cluster-config-file",
        "cluster-secret-file",
        "cluster-witness",
    }
)


@dataclass(frozen=True, slots=True)
class NodeCommand:
    """What is executed as a node: a program with its first arguments; the config file's path follows them.

    Without a program it's `pyredis-node`, forked from a process that has imported it (see `fork_server`).
    """

    argv: tuple[str, ...] = ()
    takes_secret: bool = True


@dataclass(slots=True)
class LocalNode:
    """A node of a local cluster: its port and, once started, its process."""

    port: int
    process: ProcessHandle | None = None

    @property
    def alive(self) -> bool:
        return self.process is not None and processes.is_alive(self.process)


@dataclass(slots=True)
class LocalCluster:
    """The node processes under one directory. `save` after each change; `load` reads what was saved."""

    directory: Path
    bind: str
    settings: list[tuple[str, str]]
    nodes: list[LocalNode] = field(default_factory=list)
    command: NodeCommand = field(default_factory=NodeCommand)
    standalone: bool = False
    """Whether the nodes are servers without a cluster."""
    fork_server: ForkServer | None = None
    """What forks the nodes; None: one that is started for each `start`, and whose nodes go on without it."""
    tls: bool = False
    """Whether its nodes speak TLS alone, with the certificates in TLS_NAME."""

    @classmethod
    def load(cls, directory: Path, command: NodeCommand | None = None) -> LocalCluster:
        """load(directory) -> LocalCluster. LaunchError where the directory describes none."""
        path = directory / DESCRIPTION_NAME
        try:
            description = json.loads(path.read_text())
            if description["version"] != DESCRIPTION_VERSION:
                raise LaunchError(f"{path} has the unknown version {description['version']}")
            return cls(
                directory=directory.absolute(),
                bind=description["bind"],
                settings=[(name, value) for name, value in description["settings"]],
                nodes=[_node_from_json(node) for node in description["nodes"]],
                command=command or NodeCommand(),
                standalone=description.get("standalone", False),
                tls=description.get("tls", False),
            )
        except FileNotFoundError:
            raise LaunchError(f"there is no cluster in {directory}: `{own_command('create')}` makes one") from None
        except (ValueError, KeyError, TypeError) as error:
            raise LaunchError(f"{path} is not a cluster's description: {error!r}") from error

    def save(self) -> None:
        """save(): write the description, atomically."""
        description = {
            "version": DESCRIPTION_VERSION,
            "bind": self.bind,
            "settings": self.settings,
            "standalone": self.standalone,
            "tls": self.tls,
            "nodes": [_node_to_json(node) for node in self.nodes],
        }
        write_atomically(self.directory / DESCRIPTION_NAME, json.dumps(description, indent=2) + "\n", 0o600)

    @property
    def host(self) -> str:
        """The address under which this machine reaches the nodes: the first bound one."""
        return reachable_host(self.bind)

    @property
    def addresses(self) -> list[Address]:
        return [Address(self.host, node.port) for node in self.nodes]

    @property
    def password(self) -> str | None:
        """The password that the nodes were given with `--set requirepass=...`."""
        return dict(self.settings).get("requirepass")

    @property
    def tls_files(self) -> TlsFiles | None:
        """What its clients need for TLS; None without it."""
        if not self.tls:
            return None
        directory = self.directory / TLS_NAME
        return TlsFiles(str(directory / "ca.crt"), str(directory / "client.crt"), str(directory / "client.key"))

    def make_certificates(self) -> None:
        """make_certificates(): an authority, and what it signs for the nodes and for their clients. LaunchError."""
        directory = self.directory / TLS_NAME
        directory.mkdir(mode=0o700)
        authority = Authority(directory)
        authority.issue("node", ["localhost", "127.0.0.1", "::1", self.host, socket.gethostname()])
        authority.issue("client")

    def node_directory(self, port: int) -> Path:
        return self.directory / str(port)

    def log_path(self, port: int) -> Path:
        return self.node_directory(port) / LOG_NAME

    def node_at(self, port: int) -> LocalNode:
        """node_at(port) -> LocalNode; LaunchError where the cluster has none on that port."""
        for node in self.nodes:
            if node.port == port:
                return node
        ports = ", ".join(str(node.port) for node in self.nodes)
        raise LaunchError(f"no node of {self.directory} listens on port {port}; its ports are {ports}")

    def next_port(self) -> int:
        """next_port() -> the first port above the cluster's own that can be listened on, bus port included."""
        highest = max(node.port for node in self.nodes)
        for port in range(highest + 1, highest + PORTS_TRIED_MAX):
            try:
                require_free_ports(self.bind, port)
            except LaunchError:
                continue
            return port
        raise LaunchError(f"no port between {highest + 1} and {highest + PORTS_TRIED_MAX} is free; give --port")

    def add_node(self, port: int, *, witness: bool = False) -> LocalNode:
        """add_node(port) -> a further node with a directory of its own, not started yet."""
        directory = self.node_directory(port)
        try:
            directory.mkdir(parents=True)
        except FileExistsError:
            raise LaunchError(f"{directory} exists already; remove it, or choose another port or --dir") from None
        write_atomically(directory / CONFIG_NAME, self._config_text(port, witness=witness), 0o600)
        node = LocalNode(port)
        self.nodes.append(node)
        return node

    def remove_node(self, node: LocalNode) -> None:
        """remove_node(node): forget the node and remove its directory; its process has ended before."""
        self.nodes.remove(node)
        shutil.rmtree(self.node_directory(node.port), ignore_errors=True)
        self.save()

    @property
    def gateway_url(self) -> str:
        """Where clients that know no cluster find it as a single server: database 1, by the first node's gateway."""
        scheme = "rediss" if self.tls else "redis"
        return f"{scheme}://{self.host}:{self.nodes[0].port + GATEWAY_PORT_OFFSET}/1"

    def lay_out(self, shards: Sequence[ShardLayout]) -> None:
        """lay_out(shards): the nodes, which have never run, start as one cluster. Those in no shard are witnesses.

        Each finds the whole cluster in its nodes.conf: nobody has to be introduced, and no slot to be assigned.
        """
        ids = {address: secrets.token_hex(NODE_ID_BYTES) for address in self.addresses}
        records = {
            at: NodeRecord(
                node_id, ip=at.host, port=at.port, bus_port=at.port + BUS_PORT_OFFSET, shard_id=node_id, flags=WITNESS
            )
            for at, node_id in ids.items()
        }
        for epoch, shard in enumerate(shards, start=1):
            primary_id, slots = ids[shard.primary], range_mask(shard.first_slot, shard.last_slot)
            records[shard.primary] = replace(records[shard.primary], slots=slots, config_epoch=epoch, flags=0)
            for at in shard.replicas:
                records[at] = replace(records[at], primary_id=primary_id, shard_id=primary_id, flags=0)
        for address, node_id in ids.items():
            path = self.node_directory(address.port) / NODES_FILE_NAME
            path.write_text(initial_text(records.values(), node_id))

    def _config_text(self, port: int, *, witness: bool) -> str:
        directives = [
            *(self._tls_directives(port) if self.tls else [("port", str(port))]),
            ("bind", self.bind),
            ("dir", quote_argument(str(self.node_directory(port)))),
        ]
        if not self.standalone:
            directives += [("cluster-enabled", "yes"), ("cluster-config-file", NODES_FILE_NAME)]
        if witness:
            directives.append(("cluster-witness", "yes"))
        if self.command.takes_secret and not self.standalone:
            directives += [
                ("cluster-secret-file", quote_argument(str(self.directory / SECRET_NAME))),
                ("cluster-databases", str(DATABASES)),
                ("cluster-unsharded-databases", f"1-{DATABASES - 1}"),
                ("gateway-port", str(port + GATEWAY_PORT_OFFSET)),
            ]
        given = {name for name, _ in self.settings}
        if "repl-diskless-sync-delay" not in given:
            # Waiting for further replicas to share one transfer is for networks; here it delays `create`.
            directives.append(("repl-diskless-sync-delay", "0"))
        if self.password is not None and "masterauth" not in given:
            # Replicas log in to their primary; an operator who sets one password means that too.
            directives.append(("masterauth", self.password))
        return "".join(f"{name} {value}\n" for name, value in [*directives, *self.settings])

    def _tls_directives(self, port: int) -> list[tuple[str, str]]:
        files = {"cert-file": "node.crt", "key-file": "node.key", "ca-cert-file": "ca.crt"}
        return [
            *(("port", "0"), ("tls-port", str(port)), ("tls-cluster", "yes"), ("tls-replication", "yes")),
            *((f"tls-{name}", quote_argument(str(self.directory / TLS_NAME / file))) for name, file in files.items()),
        ]

    def start(self, nodes: Iterable[LocalNode], access: Access) -> None:
        """start(nodes): start them at once and wait until each answers PING.

        LaunchError where one ends or is silent for START_TIMEOUT_S; the nodes started here are stopped then.
        """
        starting = list(nodes)
        for node in starting:
            require_free_ports(self.bind, node.port)
        try:
            with self._spawner() as spawn:
                for node in starting:
                    with interrupts.deferred():  # nobody would know of a process that isn't noted yet
                        config_path = self.node_directory(node.port) / CONFIG_NAME
                        node.process = spawn([str(config_path)], self.log_path(node.port))
            self.save()
            deadline = time.monotonic() + START_TIMEOUT_S
            for node in starting:
                self._wait_until_answering(node, access, deadline)
        except BaseException:
            processes.kill([node.process for node in starting if node.process is not None])
            raise

    @contextmanager
    def _spawner(self) -> Iterator[Callable[[Sequence[str], Path], ProcessHandle]]:
        """What starts a node with these arguments and this log."""
        if not self.command.argv:
            with nullcontext(self.fork_server) if self.fork_server else ForkServer() as forks:
                yield forks.spawn
            return
        try:
            yield lambda arguments, log_path: processes.spawn([*self.command.argv, *arguments], log_path)
        except OSError as error:
            raise LaunchError(f"{self.command.argv[0]} can't be executed: {error.strerror}") from error

    def _wait_until_answering(self, node: LocalNode, access: Access, deadline: float) -> None:
        short = replace(access, timeout_ms=_START_CALL_TIMEOUT_MS)
        while True:
            link = NodeLink(Address(self.host, node.port), short)
            try:
                if self._answers(node, link):
                    return
                if not node.alive:
                    raise LaunchError(self._death_notice(node.port))
            except NodeUnreachable:
                if not node.alive:
                    raise LaunchError(self._death_notice(node.port)) from None
            finally:
                link.close()
            if time.monotonic() >= deadline:
                raise LaunchError(
                    f"the node on port {node.port} did not answer within {START_TIMEOUT_S:.0f} s; "
                    f"its log, {self.log_path(node.port)}, ends:\n{self._tail(node.port)}"
                )
            time.sleep(_START_POLL_S)

    def wait_until_whole(self, access: Access, timeout_s: float = READY_TIMEOUT_S) -> list[Member]:
        """wait_until_whole(access) -> the nodes, once all say ok, agree and are in sync. ClusterUnready."""
        links = [NodeLink(address, access) for address in self.addresses]
        try:
            return wait_until_members(links, unready, timeout_s)
        finally:
            for link in links:
                link.close()

    def _answers(self, node: LocalNode, link: NodeLink) -> bool:
        """Whether this very process answers there, with its data loaded. NodeUnreachable, NodeRefused."""
        pong, server = link.pipeline([("PING",), ("INFO", "server")])
        if isinstance(pong, ResponseError) and not pong.message.startswith("LOADING"):
            raise NodeRefused(link.address, "PING", pong.message)
        if isinstance(pong, ResponseError) or node.process is None:
            return False
        # Another process may have taken the port a moment earlier; ours is about to say so and end.
        return isinstance(server, ResponseError) or f"process_id:{node.process.pid}\r\n".encode() in server

    def _death_notice(self, port: int) -> str:
        tail = self._tail(port)
        log = f"its log ends:\n{tail}" if tail else "it left no log"
        return f"the node on port {port} ended while it was starting; {log}"

    def _tail(self, port: int) -> str:
        return processes.log_tail(self.log_path(port), _LOG_TAIL_LINES)

    def stop(self, nodes: Iterable[LocalNode]) -> list[LocalNode]:
        """stop(nodes) -> those that did not end in time and were killed."""
        stopping = [node for node in nodes if node.process is not None]
        stubborn = processes.stop([node.process for node in stopping if node.process is not None])
        return [node for node in stopping if node.process in stubborn]

    def destroy(self) -> None:
        """destroy(): kill every node and remove what was made for them, nothing else."""
        processes.kill([node.process for node in self.nodes if node.process is not None])
        for node in self.nodes:
            shutil.rmtree(self.node_directory(node.port), ignore_errors=True)
        for name in (DESCRIPTION_NAME, SECRET_NAME):
            (self.directory / name).unlink(missing_ok=True)
        shutil.rmtree(self.directory / TLS_NAME, ignore_errors=True)
        for leftover in self.directory.glob("reshard-*.json"):
            leftover.unlink()
        remove_private_directory(self.directory)
        registry.unregister(self.directory)


def prepare(
    directory: Path,
    ports: Sequence[int],
    bind: str,
    settings: Sequence[tuple[str, str]],
    command: NodeCommand,
    witnesses: int = 0,
    *,
    standalone: bool = False,
    tls: bool = False,
) -> LocalCluster:
    """prepare(directory, ports, bind, settings, command) -> a described LocalCluster, nothing started yet.

    The last `witnesses` of the ports are for witnesses; with `tls` the ports are TLS ports. LaunchError where
    the directory holds a cluster, a port is taken or a setting is ours to make.
    """
    if (directory / DESCRIPTION_NAME).exists():
        raise _occupied(directory)
    for name, value in settings:
        check_setting(name, value)
    for port in ports:
        require_free_ports(bind, port)
    cluster = LocalCluster(directory.absolute(), bind, list(settings), command=command, standalone=standalone, tls=tls)
    try:
        make_private_directory(directory)
        # Whoever makes this file has the directory: a second `create` at the same time finds it there.
        (directory / DESCRIPTION_NAME).open("x").close()
    except FileExistsError:
        raise _occupied(directory) from None
    except OSError as error:
        raise LaunchError(f"{directory} can't be used: {error.strerror}") from error
    try:
        write_atomically(directory / SECRET_NAME, secrets.token_hex(SECRET_BYTES) + "\n", 0o600)
        if tls:
            cluster.make_certificates()
        for index, port in enumerate(ports):
            cluster.add_node(port, witness=index >= len(ports) - witnesses)
        cluster.save()
    except OSError as error:
        cluster.destroy()
        raise LaunchError(f"{directory} can't be used: {error.strerror}") from error
    except BaseException:
        cluster.destroy()
        raise
    return cluster


def _occupied(directory: Path) -> LaunchError:
    return LaunchError(
        f"{directory} already holds a cluster: `start` starts its nodes, `destroy` removes it, "
        "--dir names another place"
    )


def make_private_directory(directory: Path) -> None:
    """make_private_directory(directory): make it, and keep what will be in it out of Git. OSError.

    A folder that the user already has for other things is left as it is.
    """
    directory.mkdir(parents=True, exist_ok=True)
    ignore = directory / IGNORE_NAME
    if not ignore.exists() and (directory.name == DEFAULT_DIRECTORY.name or not any(directory.iterdir())):
        ignore.write_text(IGNORE_TEXT)


def remove_private_directory(directory: Path) -> None:
    """remove_private_directory(directory): remove it, unless it holds a cluster or something that we didn't make."""
    if (directory / DESCRIPTION_NAME).exists():
        return
    ignore = directory / IGNORE_NAME
    with suppress(OSError):
        if ignore.read_text() == IGNORE_TEXT:
            ignore.unlink()
    with suppress(OSError):
        directory.rmdir()


def check_setting(name: str, value: str) -> None:
    """check_setting(name, value): LaunchError where `--set NAME=VALUE` can't go into the nodes' config."""
    if name.lower() in RESERVED_DIRECTIVES:
        raise LaunchError(f"--set can't change '{name}': the launcher sets it for each node")
    if not name.replace("-", "").isalnum() or "\n" in value or "\r" in value:
        raise LaunchError(f"'{name}={value}' is not a setting of the form NAME=VALUE")


def quote_argument(text: str) -> str:
    """quote_argument(text) -> text as one argument of redis.conf, quoted where it has to be."""
    if text and not set(text) & set(" \"'\\#\t"):
        return text
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'


def _node_to_json(node: LocalNode) -> dict[str, Any]:
    handle = node.process
    return {
        "port": node.port,
        "pid": handle.pid if handle else None,
        "start_ticks": handle.start_ticks if handle else None,
    }


def _node_from_json(description: dict[str, Any]) -> LocalNode:
    pid = description["pid"]
    return LocalNode(
        int(description["port"]), ProcessHandle(int(pid), int(description["start_ticks"])) if pid else None
    )
