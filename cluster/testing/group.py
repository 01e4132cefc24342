"""The node processes behind a `LocalCluster`, `LocalSentinel` or `LocalNode`, and their lifecycle.

Addresses stay the same until `stop`, even when nodes are replaced, because the application under test may keep them.
"""

import importlib.util
import itertools
import os
import secrets
import shutil
import sys
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from functools import cached_property, partial
from math import inf
from pathlib import Path
from types import ModuleType, TracebackType
from typing import Any, Concatenate, Self
from urllib.parse import quote, urlencode

from pyredis_cluster.client.protocol.errors import ResponseError
from pyredis_cluster.client.protocol.resp import Argument, to_bytes
from pyredis_cluster.node.config.kinds import quote_argument
from pyredis_cluster.node.host.controlled_clock import ClockFile, ClockSetting

from ..admin.connections import Access, AdminConnection, TlsFiles, command_text
from ..admin.plan import Address, plan_layout
from ..admin.sentinel import wait_for_group
from ..admin.waiting import READY_TIMEOUT_S, wait_for
from ..errors import NodeRefused, OperatorError
from ..local import processes
from ..local.certificates import client_tls_files, make_certificates, tls_directives
from ..local.config_file import module_directive
from ..local.launcher import LaunchedCluster, NodeCommand, prepare
from ..local.ports import PortClaims
from ..resharding.slot_keys import each_database
from .faults.injector import Injector, Rule
from .faults.kinds import find_fault
from .gateway import Gateway
from .supervisor import Handle, Supervisor, get_supervisor, supervised
from .workspace import get_workspace

HOST = "127.0.0.1"
Settings = Mapping[str, str | int]
"""redis.conf directives and their values."""
Users = Mapping[str, str]
"""ACL user names and their rules, such as `{"reader": "~* +@read +@connection"}`."""
Modules = Sequence[str | os.PathLike[str] | ModuleType]
"""Modules for the nodes to load: files, import paths or imported Python modules."""
SETTINGS: Settings = {"enable-debug-command": "yes", "save": "''", "shutdown-on-sigterm": "save"}
RECORDED_MAX = 10_000
"""The number of recent commands that each node keeps for `commands_seen`."""
_PASSWORD_BYTES = 16
_FLUSH_TIMEOUT_S = 5.0
_YEAR_10000_US = 253_402_300_800_000_000
_group_ids = itertools.count()

_IRREVERSIBLE_COMMANDS = frozenset(
    name.encode()
    for name in (
        *("config|set", "acl|setuser", "acl|deluser", "acl|load", "client|pause", "shutdown", "replicaof", "slaveof"),
        *("failover", "cluster|addslots", "cluster|addslotsrange", "cluster|delslots", "cluster|delslotsrange"),
        *("cluster|failover", "cluster|flushslots", "cluster|forget", "cluster|meet", "cluster|migrateslots"),
        *("cluster|migration", "cluster|replicate", "cluster|reset", "cluster|set-config-epoch", "cluster|setslot"),
        *("module|load", "module|loadex", "module|unload", "catalog|run", "catalog|set", "catalog|unset"),
        *("sentinel|failover", "sentinel|monitor", "sentinel|remove", "sentinel|reset", "sentinel|set"),
        *("sentinel|config", "sentinel|debug", "sentinel|simulate-failure"),
        "config|resetstat",  # It erases the statistics that reveal the others.
    )
)
"""Commands whose effects survive emptying the data. After one of them, `reset` replaces the nodes."""
_MOVING_COMMANDS = frozenset({b"cluster|failover", b"cluster|setslot"})
"""Those among them with which injected faults move roles and slots."""
_UNUSED_ADVICE = "Compare with `commands_seen`: the client may send another command, or send it to another node."
_NOT_STARTED = OperatorError("not started: use a `with` block or call `start` first")


def _locate_module(source: str | os.PathLike[str] | ModuleType) -> str | os.PathLike[str]:
    """Return a module's file if this process can find it. The nodes lack what a test runner adds to `sys.path`."""
    if isinstance(source, ModuleType):
        return getattr(source, "__file__", None) or source.__name__
    if isinstance(source, str) and not source.endswith(".py") and all(map(str.isidentifier, source.split("."))):
        with suppress(ImportError, ValueError):  # The node reports what is wrong.
            if (spec := importlib.util.find_spec(source)) is not None and spec.has_location and spec.origin:
                return spec.origin
    return source


class NodeGroup:
    """A group of nodes on free ports, or on consecutive ports from `port`.

    The nodes are standalone if `replicas` is None, or if there are `sentinels`, which come last. Only the
    supervisor's copy of a group is ever started.
    """

    def __init__(
        self,
        shards: int,
        replicas: int | None,
        settings: Settings | None,
        port: int | None,
        *,
        tls: bool,
        password: str | None,
        users: Users | None,
        modules: Modules,
        sentinels: int = 0,
    ) -> None:
        if isinstance(modules, str):
            raise TypeError(f"`modules` must be a list: write modules=[{modules!r}]")
        users = users or {}
        if "default" in users:
            raise ValueError("`users` cannot define 'default', which manages the nodes: use `password` to protect it")
        login = {} if password is None else {"requirepass": quote_argument(password)}
        self._passwords = {name: secrets.token_hex(_PASSWORD_BYTES) for name in users}
        self._settings = [(name, str(value)) for name, value in {**SETTINGS, **(settings or {}), **login}.items()]
        self._settings += [("user", f"{name} on >{self._passwords[name]} {rules}") for name, rules in users.items()]
        self._settings += [module_directive(_locate_module(source)) for source in modules]
        self._tls = tls
        self._certificates: Path | None = None
        """Kept when nodes are replaced, so that existing clients still trust them."""
        self._gateway: Gateway | None = None
        self._replicas = replicas or 0
        self._sentinels = sentinels
        self.is_cluster = replicas is not None and not sentinels
        self.size = shards * (1 + self._replicas) + sentinels
        self._claims = PortClaims(HOST, standalone=not self.is_cluster)
        self._first_port = port
        self._ports = range(0)
        self._started: LaunchedCluster | None = None
        self.lock = threading.RLock()
        """Guards `connections`."""
        self.connections: list[AdminConnection] = []
        """A connection to each node, in the order of `local.nodes`."""
        self.is_tainted = False
        """Whether a test has changed something that emptying the nodes cannot undo."""
        self._layout: list[list[bytes]] = []
        self.url_database = 0
        """The database of the last URL that was requested since the start or the last reset."""
        self._clock: ClockFile | None = None
        self.id = next(_group_ids)
        self.handles: list[Handle] = []
        self.supervisor: Supervisor | None = None
        """In the test process, the supervisor that runs the nodes while they are started."""

    def __getstate__(self) -> dict[str, Any]:
        return {**vars(self), "lock": None, "supervisor": None}

    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update(state, lock=threading.RLock())

    @property
    def local(self) -> LaunchedCluster:
        """The processes and their files. Raises OperatorError before `start`."""
        if self._started is None:
            raise _NOT_STARTED
        return self._started

    @property
    def clock(self) -> ClockFile:
        """The setting of the nodes' data clock. Raises OperatorError before `start`."""
        if self._clock is None:
            raise _NOT_STARTED
        return self._clock

    def set_clock(self, setting: ClockSetting) -> None:
        """Change the data clock, and let the servers act on that. Raise ValueError if the time is out of range."""
        if not 0 <= (shown_us := setting.to_data_us(time.time_ns() // 1000)) < _YEAR_10000_US:
            raise ValueError(f"the time must be in the years 1970 to 9999, not {shown_us / 1e6} Unix seconds")
        with self.lock:
            if setting == self.clock.read():
                return
            self.clock.write(setting)
            for index in filter(self.responsive, range(self.size - self._sentinels)):
                with suppress(OperatorError):  # The node has the new time regardless, and its cron catches up.
                    self.connection(index).call("DEBUG", "CLOCK-MOVED")

    def advance_clock(self, elapsed_us: int) -> None:
        with self.lock:
            value_us, is_stopped = self.clock.read()
            self.set_clock(ClockSetting(value_us + elapsed_us, is_stopped))

    @cached_property
    def injector(self) -> Injector:
        """Raises OperatorError before `start`. Its threads may need `lock`, so do not call it while holding that."""
        if not self._ports:
            raise _NOT_STARTED
        return Injector(self)

    @property
    def access(self) -> Access:
        tls = None if self._certificates is None else client_tls_files(self._certificates)
        return Access(password=self.local.password, tls=tls)

    def url(self, port: int, user: str, database: int = 0) -> str:
        """Return a URL with everything that a client needs to connect as `user`, or raise OperatorError."""
        access = self.access
        if user in self._passwords:
            login = f"{quote(user, safe='')}:{self._passwords[user]}@"
        elif user == "default":
            login = "" if access.password is None else f":{quote(access.password, safe='')}@"
        else:
            raise OperatorError(f"there is no user {user!r}: define it with `users` or the ini option `redis_users`")
        location = f"{login}{HOST}:{port}" + (f"/{database}" if database else "")
        if access.tls is None:
            return f"redis://{location}"
        files = {"ssl_ca_certs": access.tls.cacert, "ssl_certfile": access.tls.cert, "ssl_keyfile": access.tls.key}
        # Celery rejects a rediss:// URL without ssl_cert_reqs.
        return f"rediss://{location}?{urlencode({'ssl_cert_reqs': 'required', **files}, safe='/')}"

    def ensure_gateway(self) -> int:
        """Start the gateway process unless it is running, and return its port."""
        with self.lock:
            if self._gateway is None:
                (port,) = self._claims.choose(1)
                self._gateway = self._start_gateway(port)
            return self._gateway.address.port

    def _start_gateway(self, port: int) -> Gateway:
        directives = [("gateway-nodes", " ".join(map(str, self.local.addresses)))]
        if self.local.password is not None:
            directives.append(("masterauth", quote_argument(self.local.password)))
        if self._certificates is not None:
            directives += tls_directives(self._certificates)
            directives += [each for each in self._settings if each[0].startswith("tls-auth-clients")]
        return Gateway(Address(HOST, port), self.access, directives)

    def disconnect(self, index: int) -> None:
        """Close our and the gateway's connections to a node that has exited, and forget its injected failures."""
        self.injector.remove_from_node(self.connections[index].address)
        with self.lock:
            self.connections[index].close()
            if self._gateway is not None:
                self._gateway.catch_up()

    def start(self) -> None:
        """Start the nodes and wait until they serve. After a failure, call `stop`."""
        if self._first_port is None:
            self._ports = self._claims.choose(self.size)
        else:
            ports = range(self._first_port, self._first_port + self.size)
            self._claims.claim(ports)
            self._ports = ports
        if self._tls:
            self._certificates = get_workspace().new_path()
            make_certificates(self._certificates, HOST)
        self._launch()

    def _launch(self) -> None:
        workspace = get_workspace()
        self._clock = ClockFile.create(workspace.new_path())
        local = prepare(
            workspace.new_path(),
            self._ports,
            HOST,
            [*self._settings, ("debug-clock-file", quote_argument(str(self._clock.path)))],
            NodeCommand(),
            standalone=not self.is_cluster,
            sentinels=self._sentinels,
            tls=self._tls,
            certificates=self._certificates,
        )
        self._started = local
        local.fork_server = workspace.forks
        self.connections = [AdminConnection(address, self.access) for address in local.addresses]
        self.is_tainted = False
        if self.is_cluster:
            local.lay_out(plan_layout(local.addresses, self._replicas))
        local.start(local.nodes, self.access)
        if self._sentinels:
            wait_for_group(local.addresses, self.access)
        elif self.is_cluster:
            local.wait_until_ready(self.access)
            wait_for(self._find_unlisted_replicas, READY_TIMEOUT_S)
            self._layout = self._read_layout()
        self.call_all("DEBUG", "RECORD", RECORDED_MAX)

    def _find_unlisted_replicas(self) -> str | None:
        """Return a message until every node lists all replicas in CLUSTER SLOTS."""
        listed = [sum(len(nodes) for _, _, *nodes in slots) for slots in self.call_all("CLUSTER", "SLOTS")]
        return None if min(listed) == self.size else "not every node knows that all replicas are in sync"

    def _read_layout(self) -> list[list[bytes]]:
        """Return each node's primary and slots, including the open ones."""
        lines = (line.split() for text in self.call_all("CLUSTER", "NODES") for line in text.splitlines())
        return [[fields[3], *fields[8:]] for fields in lines if b"myself" in fields[2]]

    def _discard(self) -> None:
        for connection in self.connections:
            connection.close()
        if self._started is not None:
            self._started.destroy()
        if self._clock is not None:
            self._clock.path.unlink(missing_ok=True)
        self._started = self._clock = None

    def stop(self) -> None:
        """Kill the nodes and delete their files. Idempotent."""
        self.is_tainted = True
        with suppress(OperatorError):
            self.injector.reset()
        with self.lock:
            if self._gateway is not None:
                self._gateway.stop()
            self._discard()
            if self._certificates is not None:
                shutil.rmtree(self._certificates, ignore_errors=True)
            self._gateway = self._certificates = None
            self._claims.close()
            self._ports = range(0)

    def reset(self) -> None:
        """Empty the nodes, or replace them if that is not enough."""
        has_moved_back = self.injector.reset()
        with self.lock:
            self.url_database = 0
            if self._started is not None and self._try_empty(has_moved_back=has_moved_back):
                self.set_clock(ClockSetting())
                return
            self._discard()
            try:
                self._launch()
            except BaseException:
                self._discard()  # the next `reset` tries again
                raise
            if (old := self._gateway) is not None:  # It keeps to the cluster that has just been replaced.
                self._gateway = None
                old.stop()
                self._gateway = self._start_gateway(old.address.port)

    def connection(self, index: int) -> AdminConnection:
        """Return the connection to a node. Sentinel disconnects the clients of each server that it reconfigures."""
        with self.lock:
            self.connections[index].drop_if_closed()
            return self.connections[index]

    def responsive(self, index: int) -> bool:
        """Return whether a node is alive and not frozen."""
        process = self.local.nodes[index].process
        return process is not None and processes.is_alive(process) and not processes.is_frozen(process)

    def list_servers(self) -> list[Address]:
        """Return the responsive nodes that hold data."""
        return self._list_responsive(range(self.size - self._sentinels))

    def list_sentinels(self) -> list[Address]:
        """Return the responsive Sentinels."""
        return self._list_responsive(range(self.size - self._sentinels, self.size))

    def _list_responsive(self, indexes: range) -> list[Address]:
        return [self.connections[each].address for each in indexes if self.responsive(each)]

    def list_pids(self) -> list[int]:
        """Return the IDs of the supervisor's, the nodes' and the gateway's processes."""
        started = [node.process for node in self.local.nodes] + ([self._gateway.process] if self._gateway else [])
        return [os.getpid(), *(each.pid for each in started if each)]

    def resolve_command(self, name: str, index: int | None = None) -> str:
        """Return a name such as "CLIENT LIST" as the nodes report it. Raise ValueError if there is no such command."""
        resolved = "|".join(name.lower().split())
        if self.call_all("COMMAND", "INFO", resolved, indexes=None if index is None else [index])[:1] == [[None]]:
            raise ValueError(f"unknown command {name!r}")
        return resolved

    def call_all(self, *args: Argument, indexes: Iterable[int] | None = None) -> list[Any]:
        """Run a command concurrently on the responsive nodes, or on those among `indexes`, and return the replies."""
        with self.lock:
            asked = range(self.size) if indexes is None else indexes
            connections = [self.connection(index) for index in asked if self.responsive(index)]
            for connection in connections:
                connection.begin([args])
            replies = [connection.finish()[0] for connection in connections]
        for connection, reply in zip(connections, replies, strict=True):
            if isinstance(reply, ResponseError):
                raise NodeRefused(connection.address, command_text(args), reply.message)
        return replies

    def recorded(self, indexes: Iterable[int] | None = None) -> list[list[str]]:
        """Return the recorded commands of all servers, or of those at `indexes`, in time order."""
        indexes = range(self.size - self._sentinels) if indexes is None else indexes
        found = [entry for entries in self.call_all("DEBUG", "RECORDED", indexes=indexes) for entry in entries]
        found.sort(key=lambda entry: entry[0])  # A node's commands can have the same time.
        commands = ([word.decode(errors="replace") for word in words] for _, *words in found)
        return [[name.upper(), *arguments] for name, *arguments in commands]

    def _try_empty(self, *, has_moved_back: bool) -> bool:
        """Empty the nodes, and return whether that restored their initial state."""
        if self.is_tainted:
            return False
        try:
            for connection in self.connections:
                connection.begin([("DEBUG", "EMPTY"), ("CLUSTER", "INFO") if self.is_cluster else ("PING",)])
            replies = [connection.finish() for connection in self.connections]
            undone = _MOVING_COMMANDS if has_moved_back and self._read_layout() == self._layout else frozenset()
            if not all(_is_clean(commands_run, state, undone) for commands_run, state in replies):
                return False
            if self.is_cluster:
                wait_for(self._find_remaining_metadata, _FLUSH_TIMEOUT_S)
        except OperatorError:  # A node has died or is frozen.
            return False
        return True

    def _find_remaining_metadata(self) -> str | None:
        """Return a message until a flush has deleted the indexes from the catalog, and from every node."""
        for connection in self.connections:
            connection.begin([("CATALOG", "STATUS")])
        first, *others = (connection.finish()[0] for connection in self.connections)
        is_done = isinstance(first, list) and not any(first[1:]) and all(each == first for each in others)
        return None if is_done else "the nodes differ from the catalog"


def _is_clean(commands_run: object, state: object, undone: frozenset[bytes]) -> bool:
    """Return whether an emptied node is healthy and has run no command with lasting effects."""
    is_healthy = isinstance(state, bytes) and (state == b"PONG" or b"cluster_state:ok" in state)
    return is_healthy and isinstance(commands_run, list) and _IRREVERSIBLE_COMMANDS.intersection(commands_run) <= undone


class Injection:
    """A fault that `inject` has set up. Leaving its `with` block calls `release`."""

    def __init__(self, nodes: Lifecycle, rule: Rule) -> None:
        self._nodes = nodes
        self._label = rule.label
        self._id = nodes._use_injector(Injector.add, rule)

    @property
    def hits(self) -> list[str]:
        """The commands that have got the fault so far, such as `["INCRBY hits 1"]`."""
        return self._nodes._use_injector(Injector.list_hits, self._id)

    def wait(self, timeout_s: float = 10) -> None:
        """Wait until the fault has happened, or is holding a request or a reply.

        Raises:
            AssertionError: If that takes more than `timeout_s` seconds.
        """
        if not self._nodes._use_injector(Injector.wait, self._id, timeout_s):
            raise AssertionError(f"{self._label} did not happen within {timeout_s:g} s. {_UNUSED_ADVICE}")

    async def wait_async(self, timeout_s: float = 10) -> None:
        """Like `wait`, under asyncio or Trio."""
        await _in_thread(partial(self.wait, timeout_s))

    def release(self) -> None:
        """End the fault: deliver what it holds, and make the server work again. Calling this again does nothing.

        Raises:
            OperatorError: If the fault could not be injected, such as a failover without a majority.
        """
        self._nodes._use_injector(Injector.release, self._id)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.release()


class Lifecycle(Handle, ABC):
    """The lifecycle methods of `LocalCluster`, `LocalSentinel` and `LocalNode`.

    Use `start` and `stop`, a `with` block, or `async with` under asyncio or Trio.
    """

    @abstractmethod
    def describe(self) -> str:
        """Return the status, last commands and last log lines, as shown for a failed test."""

    @property
    @supervised
    def commands_seen(self) -> list[list[str]]:
        """The commands that clients have sent since the last start or reset, such as `[["SET", "cart:7", "x"]]`.

        Housekeeping commands such as PING, CLUSTER SLOTS and MIGRATE are omitted, as are rejected and redirected
        commands. Long arguments are truncated and secrets are hidden. Each node keeps its last 10,000 commands, and
        loses them if it is killed.
        """
        return self._group.recorded()

    @property
    def is_started(self) -> bool:
        """Whether the nodes have been started, and `stop` has not been called since."""
        return self._group.supervisor is not None

    @property
    @supervised
    def tls_files(self) -> TlsFiles | None:
        """The paths `cacert`, `cert` and `key` for clients that do not take a URL, or None without TLS."""
        return self._group.access.tls

    def start(self) -> Self:
        """Start the nodes, wait until they serve, and return this object.

        Raises:
            LaunchError: If a port is in use or a node exits. The message includes the end of the node's log.
            ClusterUnready: If the cluster is not ready within 60 seconds.
        """
        if self._group.supervisor is not None:
            raise OperatorError("already started")
        self._group.supervisor = get_supervisor()
        try:
            self._group.supervisor.start(self._group)
        except BaseException:
            self.stop()
            raise
        return self

    def stop(self) -> None:
        """Kill the nodes and delete their data. Calling it again, or in a forked child, does nothing."""
        supervisor = self._group.supervisor
        if supervisor is not None and not supervisor.is_inherited:
            self._group.supervisor = None
            supervisor.stop(self._group)

    @supervised
    def reset(self) -> None:
        """Restore the initial state: no data, functions or faults, the real time, and every node running.

        This takes a few milliseconds if only data has to be removed. After `kill`, `freeze` and other faults that
        cannot be undone, or commands such as CONFIG SET, the nodes are replaced, which takes as long as `start`.
        Addresses stay the same.
        """
        self._group.reset()

    def elapse(self, seconds: float | timedelta) -> None:
        """Advance the data clock of all nodes. If it was stopped, it stays stopped.

        TTLs, TIME, stream IDs, time series and the idle times of keys and consumers follow that clock. Timeouts and
        failure detection keep real time.

        Args:
            seconds: The time that passes.

        Raises:
            ValueError: If it is negative. Use `set_time` to go back.
        """
        elapsed_s = seconds.total_seconds() if isinstance(seconds, timedelta) else seconds
        if elapsed_s < 0:
            raise ValueError(f"cannot elapse {elapsed_s} seconds: use `set_time` to go back")
        self._advance_clock(round(elapsed_s * 1_000_000))

    @supervised
    def _advance_clock(self, elapsed_us: int) -> None:
        self._group.advance_clock(elapsed_us)

    def set_time(self, when: datetime | float, tick: bool = False) -> None:
        """Set the data clock of all nodes, forwards or backwards, and stop it until `reset`. See `elapse`.

        Args:
            when: A datetime, which is in local time if it has no time zone, or Unix seconds.
            tick: Whether the clock runs on from there instead.

        Raises:
            ValueError: If the time is not in the years 1970 to 9999.
        """
        if not isinstance(when, int | float) and not hasattr(when, "timestamp"):
            raise TypeError(f"set_time takes a datetime or Unix seconds, not {when!r}")
        unix_s = when if isinstance(when, int | float) else when.timestamp()
        self._set_time(round(unix_s * 1_000_000), tick)

    @supervised
    def _set_time(self, unix_us: int, tick: bool) -> None:
        self._set_clock(ClockSetting(unix_us - time.time_ns() // 1000 if tick else unix_us, is_stopped=not tick))

    @supervised
    def _set_clock(self, setting: ClockSetting) -> None:
        self._group.set_clock(setting)

    @supervised
    def expire_now(self, *keys: str | bytes, database: int | None = None) -> int:
        """Expire keys immediately, whether or not they have a TTL.

        Args:
            *keys: The keys.
            database: Their database. By default, they expire in every database.

        Returns:
            The number of keys that existed.
        """
        group, expired = self._group, 0
        for index in filter(group.responsive, range(group.size)):
            with AdminConnection(group.connections[index].address, group.access) as connection:
                if connection.call("ROLE")[0] == b"master":
                    for selected in each_database(connection):
                        if keys and database in (None, selected):
                            expired += connection.call("DEBUG", "EXPIRE", *keys)
        return expired

    def inject(
        self,
        fault: str,
        command: str | None = None,
        *,
        key: str | bytes | None = None,
        client: str | bytes | None = None,
        occurrence: int = 1,
        count: int | None = 1,
    ) -> Injection:
        """Inject a fault when the application sends a certain command. The fixtures' own commands never count.

        A fault that lasts, such as `unreachable` or `hold-reply`, ends with `Injection.release` or `reset`. Under the
        fixtures, the test fails if no command got the fault.

        ```python
        with node.inject("lose-reply", "INCRBY", key="hits:*"):
            client.incr("hits:ada")
        ```

        Args:
            fault: A name from the guide to the fault sweep, such as `"lose-reply"`.
            command: The name that the client sends, as shown in `commands_seen`. By default, any command matches
                except those of a handshake.
            key: A glob pattern that one of the command's keys must match. EXEC has the keys of its transaction.
            client: A glob pattern for the connection's name, such as redis-py's `client_name`.
            occurrence: Which of the matching commands is the first to get the fault, counting from 1.
            count: How many matching commands get it, or None for no limit.

        Raises:
            ValueError: If the fault or the command is unknown, or a number is less than 1.
        """
        if occurrence < 1 or (count is not None and count < 1):
            raise ValueError(f"`occurrence` and `count` must be at least 1, not {occurrence} and {count}")
        rule = Rule(
            find_fault(fault).name,
            label=f"inject({fault!r}, {command!r})" if command else f"inject({fault!r})",
            command=command and self._resolve_command(command),
            key=None if key is None else to_bytes(key),
            client=None if client is None else to_bytes(client),
            occurrence=occurrence,
            count=count or inf,
        )
        return Injection(self, rule)

    @supervised
    def _resolve_command(self, name: str) -> str:
        return self._group.resolve_command(name)

    @supervised
    def _use_injector[**P, T](
        self, method: Callable[Concatenate[Injector, P], T], *args: P.args, **options: P.kwargs
    ) -> T:
        return method(self._group.injector, *args, **options)

    @supervised
    def assert_failures_used(self) -> None:
        """Check that each `inject` and `fail_next` has affected a command, and withdraw those that have not.

        The fixtures call this after each test. A node forgets its `fail_next` when it is killed or restarted.

        Raises:
            AssertionError: If one was not used. The message names it.
        """
        if unused := self._group.injector.remove_unused():
            raise AssertionError(" ".join([*(f"{label} was never used." for label in unused), _UNUSED_ADVICE]))

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.stop()

    async def __aenter__(self) -> Self:
        await _in_thread(self.start)
        return self

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await _in_thread(self.stop)


async def _in_thread(function: Callable[[], object]) -> None:
    """Run a function in a worker thread, under asyncio or Trio."""
    if "trio" in sys.modules:
        import sniffio
        import trio

        if sniffio.current_async_library() == "trio":
            await trio.to_thread.run_sync(function)
            return
    import asyncio

    await asyncio.to_thread(function)
