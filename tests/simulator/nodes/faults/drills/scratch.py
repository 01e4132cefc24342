"""Drills on standalone servers of their own, which may flush or lose data. Each drill predicts their replies."""

import re
import signal
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from math import inf

from pyredis_cluster.admin.plan import Address
from pyredis_cluster.errors import NodeUnreachable, OperatorError
from pyredis_cluster.node.persistence.aof.blocks import MARK

from ...settings import SHORT_TIMES, Settings
from ...world import DATA_DIRECTORY, Node
from ..injection import Injection
from ..state_files import AOF_DIRECTORY, put_file, read_file
from .drill import drill, require, require_rejected, require_reply

RESTARTS = 6
_SHARED_DIRECTIVES = "requirepass", "masterauth", "aof-use-rdb-preamble", "repl-diskless-sync", "databases"


def _is_cheap(settings: Settings) -> bool:
    """The other nodes go on meanwhile, and those of a cluster would cost far more than the drill."""
    return not (settings.is_cluster or settings.is_slow)


@contextmanager
def scratch_server(run: Injection, *directives: tuple[str, object]) -> Iterator[Node]:
    world = run.world
    node = Node(world, f"extra{len(world.machines)}")
    shared = [each for each in world.settings.directives.items() if each[0] in _SHARED_DIRECTIVES]
    node.install(*shared, *SHORT_TIMES.items(), ("save", '""'), ("appendfsync", "always"), *directives)
    node.is_supervised = False
    run.hit(node)
    _start(run, node)
    yield node
    world.nodes.remove(node)
    node.process.terminate(signal.SIGKILL)


def _start(run: Injection, node: Node, *arguments: str) -> None:
    def has_started() -> bool:
        with suppress(OperatorError):
            node.call("PING")  # A client may arrive in the middle of the load.
        return node.is_ready or not node.is_running

    node.arguments = [*arguments]
    node.start()
    require(run, has_started, f"{node} does not start", with_load=False)


def _send(run: Injection, node: Node, commands: str) -> None:
    """Send a pipeline of commands that semicolons separate, and wait for any child or sync that they start."""

    def is_idle() -> bool:
        is_syncing = node.data.state.is_replica and not node.data.replication.link_up
        return not (is_syncing or node.data.persistence.child_active or node.data.append_only.is_waiting)

    run.hit(node, detail=commands[:100])
    with node.connect() as connection:
        for reply in connection.pipeline(command.split() for command in commands.split(";")):
            if isinstance(reply, Exception):
                raise OperatorError(f"{node} answers {commands!r} with {reply}")
    require(run, is_idle, f"{node} does not finish {commands!r}", with_load=False)


def _follow(run: Injection, replica: Node, primary: Node) -> None:
    _send(run, replica, f"REPLICAOF {primary.address.host} {primary.address.port}")


@drill(_is_cheap)
def restart_from_either_file(run: Injection) -> None:
    """A restart loads the last state that has reached any file, whatever `appendonly` says."""
    rng, saved, is_on, has_aof = run.rng, None, False, False
    has_save_points = rng.random() < 0.5
    delays = ("rdb-key-save-delay", 20_000), ("key-load-delay", 5000)
    with scratch_server(run, *[("save", "3600 1")] * has_save_points, *delays) as node:
        for _ in range(RESTARTS):
            actions = ["PING", "SAVE", "BGSAVE", "BGREWRITEAOF", "switch", "switch", "FLUSHALL", "BGSAVE; FLUSHALL"]
            for action in rng.choices(actions, k=rng.randint(1, 3)):
                command = f"CONFIG SET appendonly {'no' if is_on else 'yes'}" if action == "switch" else action
                _send(run, node, f"SET key {rng.random()}; {command}")
                is_on ^= action == "switch"
                has_aof |= is_on or action == "BGREWRITEAOF"
                if has_aof or has_save_points if "FLUSHALL" in action else is_on or action != "PING":
                    saved = node.call("GET", "key")
            node.machine.cut_power()
            is_on = rng.random() < 0.4
            has_aof |= is_on
            _start(run, node, "--appendonly", "yes" if is_on else "no")
            require_reply(node, saved, "GET", "key")


@drill(_is_cheap)
def fail_to_append(run: Injection) -> None:
    """The AOF stays off if it cannot start. While it cannot be written, no client sees what a restart would undo."""
    with scratch_server(run) as node:
        node.machine.can_fork = False
        require_rejected(node, "Unable to turn on AOF", "CONFIG", "SET", "appendonly", "yes")
        node.machine.can_fork = True
        require(run, lambda: b"aof_enabled:0" in node.call("INFO", "persistence"), "the AOF is on")
        _send(run, node, "CONFIG SET appendonly yes; INCR key")
        node.machine.disk.free_bytes = 0
        with suppress(NodeUnreachable):
            require_rejected(node, "MISCONF", "INCR", "key")
        require_rejected(node, "MISCONF", "GET", "key")
        node.machine.disk.free_bytes = inf
        require(run, lambda: node.data.append_only.error is None, f"{node} does not recover")
        require_reply(node, 3, "INCR", "key")


@drill(_is_cheap)
def mix_two_aofs(run: Injection) -> None:
    """A server does not start if one file of its AOF is from another server."""
    with scratch_server(run, ("appendonly", "yes")) as node, scratch_server(run, ("appendonly", "yes")) as other:
        for each in node, other:
            each.call("INCR", "key")
            each.machine.cut_power()
        node.may_exit = True
        for path in [f"{AOF_DIRECTORY}/{entry.name}" for entry in node.data.append_only.files.manifest.files]:
            own = read_file(node.machine.disk, path)
            put_file(node.machine.disk, path, read_file(other.machine.disk, path))
            _start(run, node)
            if node.is_running:
                raise OperatorError(f"{node} has loaded {path} of {other}")
            put_file(node.machine.disk, path, own)


@drill(_is_cheap)
def damage_an_aof(run: Injection) -> None:
    """With a wrong byte before its last write, a server either does not start or has all its data."""
    with scratch_server(run, ("appendonly", "yes")) as node:
        for commands in "INCR key; BGREWRITEAOF", "INCR key", "MULTI; INCR key; INCR key; EXEC", "INCR key":
            _send(run, node, commands)
        disk, node.may_exit = node.machine.disk, True
        paths = [f"{AOF_DIRECTORY}/{entry.name}" for entry in node.data.append_only.files.manifest.files]
        for path in run.rng.choices(paths, [1, 4], k=2 * RESTARTS):
            node.machine.cut_power()
            content = read_file(disk, path) or b""
            headers = [each.start() for each in re.finditer(MARK, content)][:-1]
            anywhere = run.rng.randrange(content.rindex(MARK) if headers else len(content))
            index = run.rng.choice([anywhere, *(start + run.rng.randrange(len(MARK)) for start in headers)])
            run.hit(node, detail=f"byte {index} of {path}")
            put_file(disk, path, content[:index] + b"X" + content[index + 1 :])
            _start(run, node)
            if node.is_running:
                require_reply(node, b"5", "GET", "key")
            put_file(disk, path, content)


@drill(_is_cheap)
def share_a_directory(run: Injection) -> None:
    """A second server on a machine starts only with file names of its own, and then keeps its own data."""
    files = run.rng.choice([("appendonly", "yes"), ("save", "3600 1")])
    with scratch_server(run, files) as first, scratch_server(run) as second:
        _send(run, first, "SET key first; SAVE")
        second.process.terminate(signal.SIGKILL)
        second.machine, second.may_exit = first.machine, True
        second.move_to(Address(first.address.host, second.address.port))
        address = second.arguments
        _start(run, second, *address)
        if second.is_running:
            raise OperatorError(f"{second} has started on the files of {first}")
        own_names = ["--dbfilename", "second.rdb", *run.rng.choice([["--appendfilename", "b"], ["--appendonly", "no"]])]
        for expected in None, b"second":
            _start(run, second, *address, *own_names)
            require_reply(second, expected, "GET", "key")
            _send(run, second, "SET key second; SAVE")
            first.machine.cut_power()
        _start(run, first)
        require_reply(first, b"first", "GET", "key")


@drill(_is_cheap)
def set_copies_aside(run: Injection) -> None:
    """Of the copies that full syncs replace, the largest and the last two stay. A full disk does not stop a cache."""
    with scratch_server(run) as primary, scratch_server(run) as replica:
        disk, largest = replica.machine.disk, run.rng.randrange(2)
        _send(run, primary, f"REPLICAOF {replica.address.host} 1; REPLICAOF NO ONE")  # It now has a previous history.
        for number in range(5):
            disk.free_bytes = inf if number < 4 else 0
            value = run.rng.randbytes(500 if number == largest else 1).hex()
            _send(run, replica, f"REPLICAOF NO ONE; SET copy-{number} {value}")
            _follow(run, replica, primary)
            require_reply(replica, 0, "DBSIZE")
        paths = [f"{DATA_DIRECTORY}/{name}" for name, _ in disk.root.walk() if name.startswith("set-aside-")]
        content = b"".join(read_file(disk, path) or b"" for path in paths)
        if (kept := [number for number in range(5) if b"copy-%d" % number in content]) != [largest, 2, 3]:
            raise OperatorError(f"{replica} has kept the copies {kept}")


@drill(_is_cheap)
def write_to_a_replica(run: Injection) -> None:
    """Only the replica can expire its own keys, and a restart discards them."""
    with scratch_server(run) as primary, scratch_server(run, ("replica-read-only", "no")) as replica:
        _follow(run, replica, primary)
        _send(run, replica, "SET lasting 1 EX 1000; SET brief 1 PX 150; SAVE")
        require(run, lambda: replica.call("DBSIZE") == 1, f"{replica} does not expire exactly one key")
        replica.machine.cut_power()
        _start(run, replica, "--replicaof", *map(str, primary.client_endpoint))
        require(run, lambda: not replica.call("DBSIZE"), f"{replica} keeps its own key")


@drill(_is_cheap)
def promote_a_writable_replica(run: Injection) -> None:
    """Its local writes become part of the data, so its AOF and its new replica need them."""
    writable = ("appendonly", "yes"), ("replica-read-only", "no")
    with scratch_server(run) as primary, scratch_server(run, *writable) as replica:
        _follow(run, replica, primary)
        _send(run, replica, "INCR key; REPLICAOF NO ONE")
        _send(run, replica, "INCR key")
        _follow(run, primary, replica)
        require_reply(primary, b"2", "GET", "key")
        replica.machine.cut_power()
        _start(run, replica)
        require_reply(replica, b"2", "GET", "key")


@drill(_is_cheap, stops_nodes=True)
def outlast_the_backlog(run: Injection) -> None:
    """A silent replica stops counting and is dropped. Writes after the end of the backlog reach it by a full sync."""
    limits = ("repl-timeout", 2), ("repl-backlog-ttl", 1), ("min-replicas-max-lag", 1)
    with scratch_server(run, *limits) as primary, scratch_server(run) as replica:
        _follow(run, replica, primary)
        _send(run, primary, "INCR key; WAIT 1 0; CONFIG SET min-replicas-to-write 1; INCR key")
        replica.process.freeze()
        run.world.scheduler.sleep(1.5)
        require_rejected(primary, "NOREPLICAS", "INCR", "key")
        require(run, lambda: primary.data.replication.primary.backlog is None, f"{primary} keeps its backlog")
        _send(run, primary, "CONFIG SET min-replicas-to-write 0; INCR key")
        replica.process.thaw()
        require(run, lambda: replica.call("GET", "key") == b"3", f"{replica} lacks the last write")
