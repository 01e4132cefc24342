"""What goes wrong with processes, networks, clocks and disks."""

import signal
from collections.abc import Callable
from contextlib import suppress
from copy import deepcopy
from functools import partial
from itertools import count, product
from math import inf
from random import Random

from pyredis_cluster.chaos.damage import DAMAGES
from pyredis_cluster.errors import OperatorError
from pyredis_cluster.gossip.model import nodes_conf
from pyredis_cluster.gossip.model.errors import CorruptedConfig

from ..machine.disk import Directory, File
from ..machine.network import StreamSocket
from ..machine.process import CALL_COST_NS, MEMORY_BYTES, Machine
from ..settings import Settings
from ..world import DATA_DIRECTORY, NODES_FILE, Node
from .injection import FAULTS, Injection, Steps, fault

_VOTE_FILES = ("nodes.conf", "nodes.conf.catalog")


def _has_files(settings: Settings) -> bool:
    return settings.persistence != "none"


def _set(target: object, name: str, value: object, normal: object) -> Steps:
    setattr(target, name, value)
    yield
    setattr(target, name, normal)


# Processes


def _interrupt(run: Injection, node: Node, action: Callable[[], None]) -> None:
    """Act just before one of the node's next sends or disk operations, because that is where a crash point matters."""
    process, remaining = node.process, count(run.rng.randrange(12), -1)
    process.before_output = lambda: None if next(remaining) else action()
    run.world.scheduler.wait(process, lambda: not process.is_alive, 0.05)
    process.before_output = None
    if process.is_alive:
        action()


@fault(4)
def crash(run: Injection) -> Steps:
    node = run.hit_one()
    _interrupt(run, node, partial(node.process.terminate, signal.SIGKILL))
    yield
    node.start()


@fault(3)
def power_cut(run: Injection) -> Steps:
    node = run.hit_one()
    _interrupt(run, node, node.machine.cut_power)
    yield
    node.start()


@fault(1.5, applies=_has_files)
def crash_loop(run: Injection) -> Steps:
    """Crash a node again while it starts or soon after, so that the next process loads what this one has left."""
    node = run.hit_one(run.world.data_nodes)
    for _ in range(run.rng.randint(2, 3)):
        kill = partial(node.process.terminate, signal.SIGKILL)
        _interrupt(run, node, kill if run.rng.random() < 0.5 else node.machine.cut_power)
        node.start()
        run.sleep_up_to(run.rng.choice([0, 0.02, 0.2]))
    yield


@fault(0.7, applies=_has_files)
def blackout(run: Injection) -> Steps:
    """Cut the power of all nodes."""
    nodes = run.rng.sample(run.world.nodes, len(run.world.nodes))
    run.hit(*nodes)
    for node in nodes:
        node.machine.cut_power()
    yield
    for node in nodes:
        node.start()
        run.sleep_up_to(0.1)


@fault(2)
def freeze(run: Injection) -> Steps:
    process = run.hit_one().process
    process.freeze()
    yield
    process.thaw()


@fault()
def slow_cpu(run: Injection) -> Steps:
    factor = run.rng.choice([30, 300, 3000])
    return _set(run.hit_one(detail=f"x{factor}").machine, "call_cost_ns", factor * CALL_COST_NS, CALL_COST_NS)


@fault()
def kill_child(run: Injection) -> None:
    node = run.hit_one([each for each in run.world.data_nodes if each.process.children])
    run.rng.choice([*node.process.children.values()]).terminate(signal.SIGKILL)


@fault(2, applies=lambda settings: _has_files(settings) or settings.replicas)
def interrupted_child(run: Injection) -> Steps:
    """Cause a save, a rewrite or a full sync, and hit the first or the second child that this starts."""
    world, node = run.world, run.hit_one([each for each in run.world.data_nodes if each.is_ready])
    commands = [["BGREWRITEAOF" if world.settings.has_aof else "BGSAVE"]] * _has_files(world.settings)
    if node.data.state.is_replica and run.rng.random() < 0.6:
        commands = [["DEBUG", "CHANGE-REPL-ID"], ["CLIENT", "KILL", "TYPE", "master"]]
    with node.connect() as connection:
        # `begin` may send only a part. A replica that changes its ID but keeps its link would never count as in sync.
        connection.begin([["MULTI"], *commands, ["EXEC"]] if len(commands) > 1 else commands)
        for _ in range(run.rng.randint(1, len(commands) or 1)):
            world.timeline.wait_for_line("started by pid", world.settings.timeout_ms / 1000)
    name = run.rng.choice(["kill-child", "kill-child", "full-disk", "failing-disk", "restart", "reset-connections"])
    run.label += f": {name}"
    yield from FAULTS[name].inject(run) or [None]


@fault()
def no_forks(run: Injection) -> Steps:
    return _set(run.hit_one(run.world.data_nodes).machine, "can_fork", False, True)


@fault()
def no_threads(run: Injection) -> Steps:
    return _set(run.hit_one().machine, "can_start_threads", False, True)


@fault(1.5)
def no_descriptors(run: Injection) -> Steps:
    process = run.hit_one([node for node in run.world.nodes if node.is_ready]).process
    taken = process.exhaust_descriptors(spare=run.rng.randrange(3))
    yield
    for fd in taken if process.is_alive else ():
        process.close(fd)


@fault(applies=lambda settings: settings.directives["maxmemory"])
def no_memory(run: Injection) -> Steps:
    """Exceed `maxmemory`. Only keys with a TTL are evicted, and no checked key has one."""
    return _set(run.hit_one(run.world.data_nodes).machine, "used_memory_bytes", 2 << 30, MEMORY_BYTES)


@fault()
def clock_jump(run: Injection) -> Steps:
    jump_s = run.rng.choice([-1, 1]) * run.rng.choice([1, 60, 100_000])
    return _set(run.hit_one(detail=f"{jump_s:+} s").machine, "clock_error_ns", jump_s * 10**9, 0)


# The network


def _cut(run: Injection, paths: list[tuple[Machine, Machine]]) -> Steps:
    with run.world.network.cut(paths):
        yield


def _split(run: Injection) -> list[tuple[Machine, Machine]]:
    world, rng = run.world, run.rng
    side = {node.machine: None for node in (run.choose(world.nodes) for _ in range(rng.randint(1, 3)))}
    side |= {each.machine: None for each in world.applications if rng.random() < 0.4}
    sides = rng.sample([[*side], [machine for machine in world.machines if machine not in side]], 2)
    run.hit(*world.nodes, detail=f"({' > '.join(' '.join(machine.name for machine in each) for each in sides)})")
    return [*product(sides[0], sides[1])]


@fault(2)
def partition(run: Injection) -> Steps:
    paths = _split(run)
    return _cut(run, paths + [(target, source) for source, target in paths])


@fault(1.5)
def one_way_partition(run: Injection) -> Steps:
    return _cut(run, _split(run))


@fault(applies=lambda settings: settings.shards > 1 or settings.replicas)
def cut_link(run: Injection) -> Steps:
    first, second = run.rng.sample(run.world.nodes, 2)
    run.hit(first, second)
    return _cut(run, [(first.machine, second.machine), (second.machine, first.machine)])


@fault()
def delay(run: Injection) -> Steps:
    delay_s, normal_s = run.rng.choice([0.01, 0.1, 0.6]), run.world.settings.slow_round_trip_s / 4
    return _set(run.hit_one(detail=f"{delay_s} s").machine, "delay_s", normal_s + delay_s, normal_s)


@fault(applies=lambda settings: settings.is_cluster)
def lose_datagrams(run: Injection) -> Steps:
    rate = run.rng.choice([0.2, 0.6, 1])
    return _set(run.hit_one(run.world.data_nodes, rate).machine, "loss_rate", rate, 0)


@fault(3)
def reset_connections(run: Injection) -> None:
    reset_streams(run.hit_one(), run.rng)


def reset_streams(node: Node, rng: Random) -> None:
    """Break most of a node's connections to other machines."""
    for sock in node.process.descriptors.values():
        is_remote = isinstance(sock, StreamSocket) and sock.peer and sock.peer.machine is not node.machine
        if isinstance(sock, StreamSocket) and is_remote and rng.random() < 0.7:
            sock.reset()


@fault(applies=lambda settings: settings.uses_hostnames)
def dns_outage(run: Injection) -> Steps:
    machine = run.hit_one().machine
    machine.lookup_s = run.rng.choice([0, 1])
    yield from _set(machine, "can_resolve", False, True)
    machine.lookup_s = 0


# Disks


@fault(1.5)
def full_disk(run: Injection) -> Steps:
    node = run.hit_one()
    node.may_exit = True  # It does if it cannot save nodes.conf.
    return _set(node.machine.disk, "free_bytes", run.rng.choice([0, 30, 1000]), inf)


@fault(1.5)
def failing_disk(run: Injection) -> Steps:
    rate = run.rng.choice([0.05, 0.3, 1])
    node = run.hit_one(detail=rate)
    node.may_exit = True
    return _set(node.machine.disk, "failure_rate", rate, 0)


@fault()
def slow_disk(run: Injection) -> Steps:
    sync_s, normal_s = run.rng.choice([0.03, 0.3, 3]), run.world.settings.slow_sync_s or 0.003
    return _set(run.hit_one(detail=f"{sync_s} s").machine.disk, "sync_s", normal_s + sync_s, normal_s)


@fault(2, applies=lambda settings: settings.has_aof)
def write_during_fsyncs(run: Injection) -> Steps:
    """Slow a primary's disk down, keep writing so that each fsync misses some writes, and perhaps cut the power."""
    world, tag = run.world, run.rng.choice(run.load.tags)
    node = run.hit_one(run.list_owners(tag))
    # Under `everysec`, the next fsync may be a second away.
    end_s = world.scheduler.now_s + (1.1 if world.settings.persistence == "everysec" else 0.2)

    def write() -> None:
        with suppress(OperatorError), node.connect() as connection:
            while world.scheduler.now_s < end_s:
                connection.pipeline([("INCR", f"fsync:{{{tag}}}"), ("WAITAOF", 1, 0, run.rng.randint(1, 30))])
                run.sleep_up_to(0.03)

    normal_s = world.settings.slow_sync_s or 0.003
    for _ in _set(node.machine.disk, "sync_s", normal_s + 0.05, normal_s):
        for thread in [world.operator.spawn("writer", write) for _ in range(2)]:
            thread.join()
        if run.rng.random() < 0.3:
            node.machine.cut_power()
    yield
    node.start()


def _replace_files(run: Injection, node: Node, files: Directory) -> Steps:
    """Restart with other data files. In sync mode, the operator undoes that if the node gets no good copy."""
    may_reject = _has_saved_sync_set(node)
    if may_reject and node.may_exit:  # Another fault will put a file back.
        return
    node.machine.cut_power()
    original = _swap_files(run, node, files)
    node.may_exit |= may_reject
    yield
    if may_reject:
        yield from run.start_or_undo(node, partial(_swap_files, run, node, original))
    node.start()


def _has_saved_sync_set(node: Node) -> bool:
    with suppress(FileNotFoundError, CorruptedConfig):
        file = node.machine.disk.find(NODES_FILE)
        return isinstance(file, File) and bool(file.data and nodes_conf.load(file.data.decode()).sync_sets)
    return False


def _swap_files(run: Injection, node: Node, files: Directory) -> Directory:
    """Return the former files. The node's votes stay, because a node must not vote after it has lost those."""
    directory = node.machine.disk.find(DATA_DIRECTORY)
    assert isinstance(directory, Directory)
    original = deepcopy(directory)
    changes: dict[str, File | Directory | None] = dict.fromkeys(directory.entries) | deepcopy(files.entries)
    directory.change({name: inode for name, inode in changes.items() if name not in _VOTE_FILES})
    node.machine.disk.sync_all()
    run.truth.on_files_changed(node)
    return original


@fault(0.5, applies=lambda settings: _has_files(settings) and settings.replicas)
def empty_disk(run: Injection) -> Steps:
    return _replace_files(run, run.hit_one(run.world.data_nodes), Directory())


@fault(0.5, applies=lambda settings: _has_files(settings) and settings.replicas)
def old_disk(run: Injection) -> Steps:
    node = run.hit_one([*run.backups])
    return _replace_files(run, node, run.backups[node])


@fault(2, applies=_has_files)
def damage_file(run: Injection) -> Steps:
    """Restart with a damaged file. Unless the node recovers by itself, an operator then restores that file."""
    world, node = run.world, run.hit_one([each for each in run.world.data_nodes if not each.may_exit])
    node.machine.cut_power()
    node.may_exit = True
    if not (files := list_files_in_use(node)):
        node.start()
        return
    name, file = run.rng.choice(files)
    original, kind = file.synced, run.rng.choice([*DAMAGES])
    file.synced = damaged = DAMAGES[kind](original, run.rng)
    file.data = bytearray(damaged)
    world.timeline.note("", f"[{kind} in {name}]")
    is_log = name.endswith("incr.aof")
    # Damage that "cuts off or zeroes the latest writes" may pass for a torn tail. Garbage can end in a zero too.
    if is_log and (kind in ("zeros", "truncation") or damaged.endswith(b"\0")):
        run.truth.on_files_changed(node)
    node.start()
    yield
    if file.data == damaged and not (node.is_ready and not node.data.state.is_damaged):
        run.hit(node, detail="is undone")
        node.machine.cut_power()
    if file.data == damaged and not (is_log and node.is_running):
        file.data, file.synced = bytearray(original), original
    node.start()


def list_files_in_use(node: Node) -> list[tuple[str, File]]:
    data = node.machine.disk.find(DATA_DIRECTORY)
    assert isinstance(data, Directory)
    aof = data.entries.get("appendonlydir")
    entries = (data.entries | (aof.entries if isinstance(aof, Directory) else {})).items()
    files = [(name, file) for name, file in entries if isinstance(file, File) and file.data]
    return [each for each in files if each[0] in (*_VOTE_FILES, "dump.rdb") or each[0].startswith("appendonly.aof")]
