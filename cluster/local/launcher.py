"""Start and stop the node processes of a local cluster, which is described in DIR/cluster.json.

The directory can be moved or copied: each node runs in its own subdirectory, and its config has paths relative to that.
"""

import json
import os
import secrets
import shutil
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from itertools import count
from pathlib import Path
from typing import Any

from pyredis_cluster.gossip.model.member import WITNESS, NodeRecord
from pyredis_cluster.gossip.model.nodes_conf import initial_text
from pyredis_cluster.gossip.model.slot_set import range_mask
from pyredis_cluster.node.cluster.catalog import store
from pyredis_cluster.node.cluster.catalog.model import SETTING, USERS, Catalog, Change, Holding, Writes

from .._util import interrupts
from .._util.files import write_atomically
from .._util.invocation import format_command
from .._util.terminal import counted
from ..admin.acl import Login
from ..admin.connections import Access, AdminConnection, TlsFiles
from ..admin.plan import Address, ShardLayout
from ..admin.topology import Member, Topology
from ..admin.waiting import READY_TIMEOUT_S, describe_unready, wait_until_members
from ..errors import LaunchError, NodeRefused, NodeUnreachable
from . import processes, registry
from .certificates import client_tls_files, make_certificates, tls_directives
from .config_file import (
    check_setting,
    format_config,
    make_setting_movable,
    read_mode,
    unpin_config,
    unquote,
    with_values,
)
from .directory import (
    CLUSTER_FROM_NODE,
    CONFIG_NAME,
    DESCRIPTION_NAME,
    LOG_NAME,
    NODES_FILE_NAME,
    PID_NAME,
    REMOVED_PREFIX,
    SCALE_PLAN_NAME,
    SECRET_NAME,
    TLS_NAME,
    directory_arguments,
    lock_directory,
    make_private_directory,
    remove_private_directory,
)
from .fork_server import ForkServer, Launch
from .migrations import DESCRIPTION_VERSION, upgrade_description
from .ports import BUS_PORT_OFFSET, GATEWAY_PORT_OFFSET, reachable_host, require_free_ports
from .processes import ProcessHandle
from .sentinel import plan_group, select_settings
from .shutdown import shut_down
from .startup import NodeProbe, require_login, spawn_all, wait_until_serving

DATABASES = 16
"""The default of a standalone server. All databases except 0 are unsharded."""
NODES_MAX = 1_000
PORTS_TRIED_MAX = 100
SECRET_BYTES = 32
NODE_ID_BYTES = 20
LOCK_TIMEOUT_S = 30.0
_ANNOUNCED_HOSTS = ("cluster-announce-hostname", "cluster-announce-ip", "replica-announce-ip")


@dataclass(frozen=True, slots=True)
class NodeCommand:
    """The command line that starts a node. The config file's name is appended to `argv`.

    An empty `argv` means `pyredis-node`, started through a `ForkServer`.
    """

    argv: tuple[str, ...] = ()
    takes_secret: bool = True


@dataclass(slots=True)
class LaunchedNode:
    """The port of a local node and, once it has been started, its process."""

    port: int
    process: ProcessHandle | None = None
    chosen_gateway_port: int | None = None
    is_sentinel: bool = False

    @property
    def arguments(self) -> list[str]:
        return [CONFIG_NAME, "--sentinel"] if self.is_sentinel else [CONFIG_NAME]

    @property
    def gateway_port(self) -> int:
        return self.chosen_gateway_port or self.port + GATEWAY_PORT_OFFSET

    @property
    def alive(self) -> bool:
        return self.process is not None and processes.is_alive(self.process)


@dataclass(slots=True)
class LaunchedCluster:
    """The node processes and files under one directory.

    If other processes know the directory, hold `lock` while starting, stopping, adding or removing nodes.
    """

    directory: Path
    bind: str
    settings: list[tuple[str, str]]
    nodes: list[LaunchedNode] = field(default_factory=list)
    command: NodeCommand = field(default_factory=NodeCommand)
    standalone: bool = False
    """Whether the nodes run without cluster mode."""
    fork_server: ForkServer | None = None
    """The server that forks the nodes. If None, each `start` uses a temporary one."""
    tls: bool = False
    """Whether the nodes accept only TLS, with the certificates in the TLS_NAME directory."""
    id: str = field(default_factory=secrets.token_hex)
    """Distinguishes this cluster from a later one in the same directory."""
    changed_password: str | None = field(default=None, repr=False)
    """The default user's password, or "" for none, if it is no longer the one in `settings`."""

    @classmethod
    def load(cls, directory: Path, command: NodeCommand | None = None) -> LaunchedCluster:
        """Load the cluster in a directory, or raise LaunchError."""
        path = directory / DESCRIPTION_NAME
        try:
            description = upgrade_description(path, json.loads(path.read_text()))
            cluster = cls(
                directory=directory.absolute(),
                bind=description["bind"],
                settings=[(name, value) for name, value in description["settings"]],
                nodes=[_node_from_json(node) for node in description["nodes"]],
                command=command or NodeCommand(),
                standalone=description["standalone"],
                tls=description["tls"],
                id=description["id"],
                changed_password=description["changed_password"],
            )
        except FileNotFoundError:
            command_line = format_command("create", *directory_arguments(directory))
            raise LaunchError(f"there is no cluster in {directory}. Run `{command_line}` to create one.") from None
        except (ValueError, KeyError, TypeError) as error:
            raise LaunchError(f"{path} is not a valid cluster description: {error!r}") from error
        cluster._disown_copied_processes()
        cluster._adopt_processes()
        return cluster

    def _disown_copied_processes(self) -> None:
        """In a copy of a running cluster's directory, treat the original's processes as having exited."""
        for node in self.nodes:
            if node.process is None or (cwd := processes.read_cwd(node.process)) is None:
                continue
            if os.path.exists(cwd.parent / DESCRIPTION_NAME) and not cwd.parent.samefile(self.directory):
                node.process = replace(node.process, start_ticks=-1)

    def _adopt_processes(self) -> None:
        """Recognize the nodes that were started by hand, so that `stop` stops them and no tool takes their files."""
        for node in self.nodes:
            if not node.alive:
                node.process = processes.find_by_pid_file(self.node_directory(node.port) / PID_NAME) or node.process

    @contextmanager
    def lock(self, *, wait: bool = True) -> Iterator[None]:
        """Exclude other commands, and reload what they may have changed. The lock is not reentrant.

        Raises:
            DirectoryLocked: If another command holds the lock, with `wait` for longer than LOCK_TIMEOUT_S.
            LaunchError: If the cluster has been destroyed.
        """
        with lock_directory(self.directory, LOCK_TIMEOUT_S if wait else 0):
            self.reload()
            yield

    def reload(self) -> None:
        """Read `nodes` and the password again, or raise LaunchError if the cluster has been destroyed."""
        current = self.load(self.directory)
        if current.id != self.id:
            raise LaunchError(f"the cluster in {self.directory} was destroyed and replaced by another one")
        self.nodes, self.changed_password = current.nodes, current.changed_password

    def save(self) -> None:
        """Write cluster.json atomically, or raise LaunchError."""
        description = {
            "version": DESCRIPTION_VERSION,
            "id": self.id,
            "bind": self.bind,
            "settings": self.settings,
            "changed_password": self.changed_password,
            "standalone": self.standalone,
            "tls": self.tls,
            "nodes": [_node_to_json(node) for node in self.nodes],
        }
        path = self.directory / DESCRIPTION_NAME
        try:
            write_atomically(path, json.dumps(description, indent=2) + "\n")
        except OSError as error:
            raise LaunchError(f"cannot write {path}: {error.strerror}") from error

    @property
    def host(self) -> str:
        """The host at which this machine reaches the nodes."""
        return reachable_host(self.bind)

    @property
    def addresses(self) -> list[Address]:
        return [Address(self.host, node.port) for node in self.nodes]

    @property
    def sentinel_addresses(self) -> list[Address]:
        """The nodes that are Sentinels. If there are any, the others are a standalone primary and its replicas."""
        return [Address(self.host, node.port) for node in self.nodes if node.is_sentinel]

    def require_cluster_mode(self) -> None:
        """Raise LaunchError if the nodes run without cluster mode."""
        if self.standalone:
            option = "--sentinel" if self.sentinel_addresses else "--standalone"
            raise LaunchError(f"this command needs cluster mode, but {self.directory} was created with {option}")

    def running_addresses(self) -> list[Address]:
        """Return the addresses of the running nodes. A stopped node's port may belong to another cluster by now.

        Raises:
            LaunchError: If all nodes are stopped.
        """
        if addresses := [Address(self.host, node.port) for node in self.nodes if node.alive]:
            return addresses
        raise LaunchError(
            f"the cluster in {self.directory} is stopped ({counted(len(self.nodes), 'node')}). "
            f"Run `{format_command('start', *directory_arguments(self.directory))}` to start it."
        )

    @property
    def password(self) -> str | None:
        """The default user's password, if any."""
        if self.changed_password is not None:
            return self.changed_password or None
        return unquote(dict(self.settings).get("requirepass", "")) or None

    @property
    def tls_files(self) -> TlsFiles | None:
        """The TLS files for clients, or None without TLS."""
        return client_tls_files(self.directory / TLS_NAME) if self.tls else None

    def node_directory(self, port: int) -> Path:
        return self.directory / str(port)

    def log_path(self, port: int) -> Path:
        return self.node_directory(port) / LOG_NAME

    def node_at(self, port: int) -> LaunchedNode:
        """Return the node on a port, or raise LaunchError."""
        for node in self.nodes:
            if node.port == port:
                return node
        ports = ", ".join(str(node.port) for node in self.nodes)
        raise LaunchError(f"the cluster in {self.directory} has no node on port {port}. Its ports are {ports}")

    def find_node(self, node_id: str) -> LaunchedNode | None:
        """Return the node whose nodes.conf has this ID. A port is not conclusive: another host may use it too."""
        return next((node for node in self.nodes if self._read_node_id(node) == node_id), None)

    def require_node(self, id_prefix: str) -> LaunchedNode:
        """Return the one node, running or not, whose ID starts with a prefix, or raise LaunchError."""
        found = [node for node in self.nodes if (self._read_node_id(node) or "").startswith(id_prefix.lower())]
        if not found or not id_prefix:
            raise LaunchError(f"the cluster in {self.directory} has no local node '{id_prefix}'")
        if len(found) > 1:
            raise LaunchError(f"'{id_prefix}' matches {len(found)} nodes. Use a longer ID prefix.")
        return found[0]

    def _read_node_id(self, node: LaunchedNode) -> str | None:
        try:
            lines = (self.node_directory(node.port) / NODES_FILE_NAME).read_text(errors="replace").splitlines()
        except OSError:
            return None
        return next((line.split()[0] for line in lines if " myself," in line), None)

    def next_port(self, above: int = 0) -> int:
        """Return the first usable port that is higher than `above` and than all of the cluster's."""
        highest = max(above, *(node.port for node in self.nodes))
        for port in range(highest + 1, highest + PORTS_TRIED_MAX):
            try:
                require_free_ports(self.bind, port)
            except LaunchError:
                continue
            return port
        raise LaunchError(
            f"no port between {highest + 1} and {highest + PORTS_TRIED_MAX} is free. Choose one with --port."
        )

    def add_node(
        self,
        port: int,
        *,
        witness: bool = False,
        sentinel: bool = False,
        gateway_port: int | None = None,
        login: Login | None = None,
    ) -> LaunchedNode:
        """Create the directory and config of a new node, without starting it.

        `login` replaces the passwords that the cluster was created with.
        """
        directory = self.node_directory(port)
        try:
            directory.mkdir(0o700, parents=True)
        except FileExistsError:
            raise LaunchError(f"{directory} already exists. Remove it, or choose another port or --dir.") from None
        node = LaunchedNode(port, chosen_gateway_port=gateway_port, is_sentinel=sentinel)
        template = self if login is None else replace(self, settings=with_values(self.settings, login))
        write_atomically(directory / CONFIG_NAME, template._config_text(node, witness=witness))
        self.nodes.append(node)
        return node

    def seed_catalog(self, node: LaunchedNode, entries: Mapping[str, str]) -> None:
        """Let a new node start with the cluster's current users, because those in its config may have been revoked."""
        writes: Writes = {
            (USERS,) if name == USERS else (SETTING, name): os.fsencode(entries[name]) for name in entries
        }
        if writes:
            saved = Holding(Catalog().apply(Change(1, "", writes)))
            store.CatalogStore(str(self.node_directory(node.port) / NODES_FILE_NAME)).save(saved, members=())

    def remove_node(self, node: LaunchedNode) -> Path:
        """Stop a node that has left the cluster, and return where its files are kept until `destroy`."""
        if node.process is not None:
            processes.stop([node.process])
        self.nodes.remove(node)
        kept = self.node_directory(node.port)
        with suppress(OSError):  # It may be missing, or a mount point.
            kept = kept.rename(self.directory / f"{REMOVED_PREFIX}{node.port}-{secrets.token_hex(4)}")
        self.save()
        return kept

    @property
    def plain_url(self) -> str:
        """The URL for standalone clients: the server, or database 1 through the first gateway, without password."""
        scheme = "rediss" if self.tls else "redis"
        login = "" if self.password is None else ":PASSWORD@"
        if self.standalone:
            return f"{scheme}://{login}{self.addresses[0]}"
        return f"{scheme}://{login}{Address(self.host, self.nodes[0].gateway_port)}/1"

    def lay_out(self, shards: Sequence[ShardLayout]) -> None:
        """Write each new node's nodes.conf and catalog, so that they start as a cluster without MEET or ADDSLOTS.

        Nodes that are in no shard become witnesses. The files have the mode, because a directive cannot change the mode
        of nodes that have slots.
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
        catalog = Catalog().apply(Change(1 + secrets.randbits(60), "The cluster was created", {}))
        for address, node_id in ids.items():
            path = self.node_directory(address.port) / NODES_FILE_NAME
            path.write_text(initial_text(records.values(), node_id, is_sync=read_mode(self.settings) == "sync"))
            store.CatalogStore(str(path)).save(Holding(catalog), members=(node_id, *ids.values()))

    def lay_out_sentinels(self) -> None:
        """Add to each new node's config, so that they start as a primary, its replicas and their Sentinels."""
        sentinels = self.sentinel_addresses
        for address, directives in plan_group([at for at in self.addresses if at not in sentinels], sentinels).items():
            with (self.node_directory(address.port) / CONFIG_NAME).open("a") as config:
                config.write(format_config(directives))

    def _config_text(self, node: LaunchedNode, *, witness: bool) -> str:
        port = node.port
        directives = [
            *([("port", "0"), ("tls-port", str(port))] if self.tls else [("port", str(port))]),
            *(tls_directives(CLUSTER_FROM_NODE / TLS_NAME) if self.tls else []),
            ("bind", self.bind),
        ]
        if not self.standalone:
            directives += [("cluster-enabled", "yes"), ("cluster-config-file", NODES_FILE_NAME)]
        if witness:
            directives.append(("cluster-witness", "yes"))
        if self.command.takes_secret and not self.standalone:
            directives += [
                ("cluster-secret-file", str(CLUSTER_FROM_NODE / SECRET_NAME)),
                ("cluster-databases", str(DATABASES)),
                ("cluster-unsharded-databases", f"1-{DATABASES - 1}"),
                ("gateway-port", str(node.gateway_port)),
            ]
        directives.append(("pidfile", PID_NAME))
        given = {name for name, _ in self.settings}
        if "repl-diskless-sync-delay" not in given:
            # Waiting for more replicas to share a transfer would only slow down `create`.
            directives.append(("repl-diskless-sync-delay", "0"))
        if "requirepass" in given and "masterauth" not in given:
            # Replicas need the same password to connect to their primary.
            directives.append(("masterauth", dict(self.settings)["requirepass"]))
        settings = select_settings(self.settings, is_sentinel=node.is_sentinel) if self.standalone else self.settings
        return format_config([*directives, *settings])

    def start(self, nodes: Iterable[LaunchedNode], access: Access) -> None:
        """Start nodes in parallel and wait until each has loaded its data.

        Raises:
            LaunchError: If one exits, is silent for START_TIMEOUT_S or loads for LOAD_TIMEOUT_S. New nodes are then
                killed. Restarted ones are left running, because they may have accepted writes.
                Also if a node's config file is unusable, after the other nodes have started.
        """
        self._require_no_running_copy(access)
        starting, problems = [], []
        for node in nodes:
            try:
                self.prepare_config(node)
            except LaunchError as error:
                problems.append(f"node {node.port} did not start: {error}")
            else:
                require_free_ports(self.bind, node.port, node.gateway_port, standalone=self.standalone)
                starting.append(node)
        new = [node for node in starting if node.process is None]
        launches = [
            Launch(node.arguments, self.log_path(node.port), self.node_directory(node.port)) for node in starting
        ]
        try:
            # An unrecorded process could never be stopped.
            with interrupts.deferred(), spawn_all(launches, self.command.argv, self.fork_server) as spawned:
                for node, process in zip(starting, spawned, strict=True):
                    node.process = process
                self.save()
            probes = self._probe_nodes(access)
            for node in starting:
                wait_until_serving(probes[node.port], probes.values())
        except BaseException:
            processes.kill([node.process for node in new if node.process is not None])
            raise
        if problems:
            started = f"{counted(len(starting), 'other node')} started."
            raise LaunchError("\n".join([*problems, started, self._suggest_config_remedy()]))

    def _suggest_config_remedy(self) -> str:
        remedy = f"If a node has lost only its {CONFIG_NAME}, copy that of a similar node and correct the ports."
        if self.standalone:
            return remedy
        check = format_command("check", *directory_arguments(self.directory))
        return (
            f"{remedy}\nIf its data is lost too, run `{check}` to see how to restore its shard. "
            "Then replace the node with `del-node` and `add-node`."
        )

    def prepare_config(self, node: LaunchedNode) -> Path:
        """Make a node's config file usable wherever the directory is now, and return it. Raises LaunchError."""
        path = self.node_directory(node.port) / CONFIG_NAME
        try:
            unpin_config(path)
        except OSError as error:
            raise LaunchError(f"cannot use {path}: {error.strerror}") from error
        return path

    def _require_no_running_copy(self, access: Access) -> None:
        """Keep the nodes of two copies from forming one cluster, as they have the same IDs, ports and secret."""
        for port, probe in self._probe_nodes(access).items():
            if probe.is_alive():
                continue
            with probe.connect() as connection, suppress(NodeUnreachable, NodeRefused):
                if connection.text("CLUSTER", "MYID") == self._read_node_id(self.node_at(port)):
                    raise LaunchError(
                        f"another copy of the cluster in {self.directory} is running on port {port}. "
                        f"Stop it first. Run `{format_command('list')}` to find it."
                    )

    def _probe_nodes(self, access: Access) -> dict[int, NodeProbe]:
        """Return a probe for each node that has ever been started, by port."""
        return {
            node.port: NodeProbe(Address(self.host, node.port), access, node.process, self.node_directory(node.port))
            for node in self.nodes
            if node.process is not None
        }

    def require_login(self, access: Access) -> None:
        """Raise NodeRefused if the password is wrong, in which case waiting for the nodes would not help."""
        require_login(self._probe_nodes(access).values())

    def wait_until_ready(self, access: Access, timeout_s: float = READY_TIMEOUT_S) -> list[Member]:
        """Wait until all nodes are healthy, agree and are in sync. Return them, or raise ClusterUnready."""
        connections = [AdminConnection(address, access) for address in self.addresses]
        try:
            return wait_until_members(connections, describe_unready, timeout_s)
        finally:
            for connection in connections:
                connection.close()

    def describe_lost_directories(self) -> str | None:
        """If running nodes have lost their directories, name them and explain how to rescue their data."""
        ports = [node.port for node in self.nodes if node.process and processes.has_lost_cwd(node.process)]
        if not ports:
            return None
        where = directory_arguments(self.directory)
        steps = [
            format_command("backup", "rescued", "--diskless", *where),
            format_command("kill", *ports, *where),
            format_command("start", *where),
            format_command("call", *where, "flushall"),
            format_command("restore", "rescued", "--replace", *where),
        ]
        return (
            f"{counted(len(ports), 'running node')} ({', '.join(map(str, ports))}) cannot save: "
            "the directory was deleted or moved to another file system. "
            "To keep the data, stop your clients and run these commands now, each only if the last one succeeded:"
        ) + "".join(f"\n  `{step}`" for step in steps)

    def describe_lost_identities(self, topology: Topology) -> Iterator[str]:
        """Name each node that runs on a member's port without being a member, and explain how to replace it."""
        ports = {each.view.address.port for each in topology.unreachable.values() if each.view.address}
        for node in self.nodes:
            if node.port in ports and node.alive and self._read_node_id(node) not in (None, *topology.views):
                stop, remove, add = (
                    format_command(*words, node.port, *directory_arguments(self.directory))
                    for words in (["stop"], ["del-node"], ["add-node", "--replica", "--port"])
                )
                yield (
                    f"local node {node.port} has lost its {NODES_FILE_NAME} or was reset, so it is not a member. "
                    f"Once its shard has a primary, run `{stop}`, `{remove}` and `{add}`."
                )

    def require_directories(self) -> None:
        """Raise LaunchError if any node has lost its directory. It would exit at the next change of the topology."""
        if problem := self.describe_lost_directories():
            raise LaunchError(problem)

    def stop(self, nodes: Iterable[LaunchedNode]) -> None:
        """Shut nodes down, and wait until they have saved their data and exited.

        Raises:
            LaunchError: If a node has lost its directory, refuses to exit or exceeds SHUTDOWN_TIMEOUT_S. It is left
                running with its data. Also if a node exits without completing its shutdown.
        """
        self.require_directories()
        shut_down({node.port: node.process for node in nodes if node.process and node.alive}, self.directory)

    def destroy(self) -> None:
        """Kill all nodes and delete the files that the launcher created."""
        processes.kill([node.process for node in self.nodes if node.process is not None])
        for node in self.nodes:
            shutil.rmtree(self.node_directory(node.port), ignore_errors=True)
        for name in (DESCRIPTION_NAME, SECRET_NAME, SCALE_PLAN_NAME):
            (self.directory / name).unlink(missing_ok=True)
        for directory in (self.directory / TLS_NAME, *self.directory.glob(f"{REMOVED_PREFIX}*")):
            shutil.rmtree(directory, ignore_errors=True)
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
    sentinels: int = 0,
    tls: bool = False,
    certificates: Path | None = None,
    first_gateway_port: int | None = None,
) -> LaunchedCluster:
    """Create the files of a new cluster, without starting it.

    The last ports are for the `witnesses` of a cluster, or for the `sentinels` of standalone nodes. With `tls`, new
    certificates are generated unless `certificates` names the directory of an earlier `make_certificates`.

    Raises:
        LaunchError: If the directory already holds a cluster, a port is in use or a setting is reserved.
    """
    require_no_cluster(directory)
    for name, value in settings:
        check_setting(name, value)
    standalone = standalone or sentinels > 0
    gateway_ports = {ports[0]: first_gateway_port}
    for port in ports:
        require_free_ports(bind, port, gateway_ports.get(port), standalone=standalone)
    movable = [make_setting_movable(name, value, directory) for name, value in settings]
    cluster = LaunchedCluster(directory.absolute(), bind, movable, command=command, standalone=standalone, tls=tls)
    try:
        make_private_directory(directory)
        # Exclusive creation locks the directory against a concurrent `create`.
        (directory / DESCRIPTION_NAME).open("x").close()
    except FileExistsError:
        raise _already_exists_error(directory) from None
    except OSError as error:
        raise LaunchError(f"cannot use {directory}: {error.strerror}") from error
    try:
        write_atomically(directory / SECRET_NAME, secrets.token_hex(SECRET_BYTES) + "\n")
        if tls and certificates is not None:
            shutil.copytree(certificates, cluster.directory / TLS_NAME)
        elif tls:
            announced = (value.strip("\"'") for name, value in settings if name in _ANNOUNCED_HOSTS)
            make_certificates(
                cluster.directory / TLS_NAME, *map(reachable_host, bind.split()), *filter(None, announced)
            )
        for index, port in enumerate(ports):
            left = len(ports) - index
            cluster.add_node(
                port, witness=left <= witnesses, sentinel=left <= sentinels, gateway_port=gateway_ports.get(port)
            )
        if sentinels:
            cluster.lay_out_sentinels()
        cluster.save()
    except OSError as error:
        cluster.destroy()
        raise LaunchError(f"cannot use {directory}: {error.strerror}") from error
    except BaseException:
        cluster.destroy()
        raise
    return cluster


def require_no_cluster(directory: Path, create_options: Sequence[object] = ()) -> None:
    """Raise LaunchError if a directory already holds a cluster. The error suggests `create` with the options."""
    if (directory / DESCRIPTION_NAME).exists():
        raise _already_exists_error(directory, create_options)


def _already_exists_error(directory: Path, create_options: Sequence[object] = ()) -> LaunchError:
    where = directory_arguments(directory)
    unused = next(path for number in count(2) if not (path := Path(f"{directory.absolute()}-{number}")).exists())
    return LaunchError(
        f"{directory} already holds a cluster.\n"
        f"To start its stopped nodes: `{format_command('start', *where)}`\n"
        f"To delete it: `{format_command('destroy', *where)}`\n"
        f"To create another one: `{format_command('create', *create_options, '--dir', unused, '--port', 0)}`"
    )


def _node_to_json(node: LaunchedNode) -> dict[str, Any]:
    handle = node.process
    return {
        "port": node.port,
        "gateway_port": node.chosen_gateway_port,
        "sentinel": node.is_sentinel,
        "pid": handle.pid if handle else None,
        "start_ticks": handle.start_ticks if handle else None,
    }


def _node_from_json(description: dict[str, Any]) -> LaunchedNode:
    pid = description["pid"]
    process = ProcessHandle(int(pid), int(description["start_ticks"])) if pid else None
    return LaunchedNode(int(description["port"]), process, description["gateway_port"], description["sentinel"])
