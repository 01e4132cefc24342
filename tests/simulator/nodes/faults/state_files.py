"""A node restarts with one file deleted, out of date or copied from another node. The operator follows the guides."""

import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from copy import deepcopy
from functools import partial

from pyredis_cluster.gossip.model.errors import CorruptedConfig
from pyredis_cluster.gossip.model.member import Removal
from pyredis_cluster.gossip.model.nodes_conf import SavedState, load

from ..machine.disk import Directory, Disk, File
from ..timeline import Violation
from ..world import CONFIG_FILE, DATA_DIRECTORY, NODES_FILE, Node
from .injection import Injection, Steps, fault
from .membership import add, can_empty_a_node, changing_members, remove
from .planner import wipe

CATALOG_FILE = f"{NODES_FILE}.catalog"
AOF_DIRECTORY = f"{DATA_DIRECTORY}/appendonlydir"
_FILE_NUMBER = re.compile(r"\.\d+")


def read_file(disk: Disk, path: str) -> bytes | None:
    try:
        file = disk.find(path)
    except FileNotFoundError:
        return None
    assert isinstance(file, File)
    return bytes(file.data)


def put_file(disk: Disk, path: str, content: bytes | None) -> None:
    """Replace a file durably, or delete it if `content` is None."""
    directory, name = disk.split(path)
    file = File(disk.unix_s())
    file.data += content or b""
    directory.change({name: None if content is None else file})
    disk.sync_all()


def _stop_one(run: Injection, nodes: Sequence[Node]) -> Node:
    """Turn off a node that serves, and whose files no other fault is working on."""
    node = run.hit_one([each for each in nodes if each.is_ready and not each.may_exit])
    node.machine.cut_power()
    return node


def _replace(run: Injection, node: Node, path: str, versions: dict[str, Sequence[bytes | None]]) -> None:
    """Give a stopped node one of these versions of a file, whose keys say what they are."""
    original = read_file(node.machine.disk, path)
    choices = {text: found for text, each in versions.items() if (found := [it for it in each if it != original])}
    if choices:
        text = run.rng.choice([*choices])
        run.world.timeline.note(node.name, f"[{path.rpartition('/')[2]} is {text}]")
        put_file(node.machine.disk, path, run.rng.choice(choices[text]))


def _list_copies(run: Injection, path: str) -> list[bytes]:
    return [*filter(None, (read_file(each.machine.disk, path) for each in run.world.data_nodes))]


# Data files


def _list_data_files(disk: Disk) -> list[str]:
    paths = [f"{DATA_DIRECTORY}/dump.rdb"]
    paths += [f"{AOF_DIRECTORY}/{name}" for name, _ in disk.root.walk() if name.startswith("appendonly.aof.")]
    return [path for path in paths if not path.endswith(".lock") and read_file(disk, path)]


@fault(2, applies=lambda settings: settings.persistence != "none")
def wrong_data_file(run: Injection) -> Steps:
    """Replace the snapshot or a file of the AOF. Few replacements are subtle, so try several in a row."""
    node = run.choose([each for each in run.world.data_nodes if each.is_ready and not each.may_exit])
    if node.data.append_only.is_on and run.rng.random() < 0.5:  # An unfinished rewrite leaves more files.
        node.call("BGREWRITEAOF")
        run.load.burst()
        run.sleep_up_to(0.02)
    for _ in range(run.rng.randint(0, 5)):
        for _ in _start_with_wrong_file(run, node):
            _wait_until_started(run, node)
        _wait_until_started(run, node)
    yield from _start_with_wrong_file(run, node)


def _wait_until_started(run: Injection, node: Node) -> None:
    for _ in range(20):
        if node.is_running and not node.is_ready:
            run.world.scheduler.sleep(0.005 * run.world.settings.slowdown)


def _list_wrong_versions(run: Injection, node: Node, path: str) -> dict[str, Sequence[bytes | None]]:
    disk, kind = node.machine.disk, _FILE_NUMBER.sub("", path)
    others = [each.machine.disk for each in run.world.data_nodes if each is not node]
    copies = [
        read_file(it, each) for it in others for each in _list_data_files(it) if _FILE_NUMBER.sub("", each) == kind
    ]
    versions: dict[str, Sequence[bytes | None]] = {
        "old": disk.overwritten[path][-2:],
        "copied": copies,
        "deleted": [None] * (run.rng.random() < 0.3),
    }
    content = read_file(disk, path) or b""
    if path.endswith(".manifest"):
        versions["without its last lines"] = [content[: each.end()] for each in re.finditer(b"\n", content)]
        versions["edited"] = [content.replace(word, word + b" x", 1) for word in content.split()]
    elif path.endswith(".aof") and (headers := [*re.finditer(rb"#CRC:\S+", content)][:-1]):
        index = run.rng.choice(headers).start() + run.rng.randrange(8)
        versions["wrong in a block's header"] = [content[:index] + b"X" + content[index + 1 :]]
    return versions


def _start_with_wrong_file(run: Injection, node: Node) -> Steps:
    """If the node rejects the file, the operator puts the right one back."""
    disk, last_ready_s = node.machine.disk, node.ready_s
    if not node.is_ready or not (paths := _list_data_files(disk)):
        return
    has_aof = node.data.append_only.is_on
    run.hit(node)
    disk.sync_all()
    node.machine.cut_power()
    path = run.rng.choice(paths)
    original = read_file(disk, path)
    _replace(run, node, path, _list_wrong_versions(run, node, path))
    wrong, node.may_exit = read_file(disk, path), True
    if not has_aof or (wrong is None and path.endswith(".manifest")):  # Otherwise the node must notice a loss.
        run.truth.on_files_changed(node)
    node.start()
    yield
    is_rejected = node.ready_s == last_ready_s or (node.server is not None and node.data.state.is_damaged)
    if is_rejected and node not in run.world.retired and read_file(disk, path) == wrong:
        run.hit(node, detail="is undone")
        node.machine.cut_power()
        with suppress(FileNotFoundError):  # Another fault has emptied the disk.
            put_file(disk, path, original)
    node.start()


# The catalog


@contextmanager
def replacing_catalog(run: Injection, node: Node) -> Iterator[None]:
    """Delete or replace a stopped node's catalog. If the node does not start, the operator puts the right one back."""
    disk, last_ready_s = node.machine.disk, node.ready_s
    original, copies = read_file(disk, CATALOG_FILE), _list_copies(run, CATALOG_FILE)
    _replace(run, node, CATALOG_FILE, {"deleted": [None], "copied": copies, "old": disk.overwritten[CATALOG_FILE]})
    files, node.may_exit = [read_file(disk, path) for path in (CATALOG_FILE, NODES_FILE)], True
    try:
        yield
    finally:
        if node.ready_s == last_ready_s and node not in run.world.retired:
            node.machine.cut_power()
            if [read_file(disk, path) for path in (CATALOG_FILE, NODES_FILE)] == files:
                put_file(disk, CATALOG_FILE, original)
        node.start()


@fault(applies=lambda settings: settings.is_cluster)
def wrong_catalog_file(run: Injection) -> Steps:
    node = _stop_one(run, [each for each in run.world.data_nodes if read_file(each.machine.disk, CATALOG_FILE)])
    with replacing_catalog(run, node):
        node.start()
        yield


# nodes.conf


def _parse(content: bytes | None) -> SavedState:
    assert content is not None
    return load(content.decode())


def _list_saved_removals(nodes: Iterable[Node]) -> Iterator[Removal]:
    for node in nodes:
        with suppress(CorruptedConfig, UnicodeDecodeError):
            yield from _parse(read_file(node.machine.disk, NODES_FILE) or b"").removals


@fault(applies=lambda settings: settings.is_cluster)
def old_nodes_conf(run: Injection) -> Steps:
    """Restore an earlier nodes.conf. It is not from before the node joined, because a node would trust that one.

    Nor does it erase the last record of a removal, which no node could recover.
    """
    node = _stop_one(run, run.world.data_nodes)
    disk = node.machine.disk
    current = _parse(original := read_file(disk, NODES_FILE))
    earlier = {content: _parse(content) for content in disk.overwritten[NODES_FILE][-30:]}
    last_records = {*current.removals} - {*_list_saved_removals(it for it in run.world.data_nodes if it is not node)}
    usable = [
        content
        for content, each in earlier.items()
        if each.my_id == current.my_id and len(each.records) > 2 and last_records <= {*each.removals}
    ]
    _replace(run, node, NODES_FILE, {"old": usable if len(current.records) > 2 else []})
    restored = _parse(read_file(disk, NODES_FILE))
    if restored.last_vote_epoch < current.last_vote_epoch:
        node.forgotten_epoch = max(node.forgotten_epoch, current.last_vote_epoch)
    node.forgotten_promises.update(current.promises.values())
    if restored.records[current.my_id].shard_id == current.records[current.my_id].shard_id:
        yield
    else:  # Start it at once, because no other fault that starts it expects a rejection.
        yield from run.start_or_undo(node, partial(put_file, disk, NODES_FILE, original))
    node.start()


def start_as_duplicate(run: Injection, originals: Sequence[Node]) -> Steps:
    """Start a member with the nodes.conf of a running node, which it must refuse."""
    world, node = run.world, _stop_one(run, run.world.data_nodes)
    disk, stopped_s = node.machine.disk, world.scheduler.now_s
    own, original = read_file(disk, NODES_FILE), run.choose(originals)
    _replace(run, node, NODES_FILE, {f"that of {original}": [read_file(original.machine.disk, NODES_FILE)]})
    node.may_exit = True
    node.start()
    process = node.process
    world.wait_until("unavailable", lambda: f"{node} starts" if process.is_alive and not node.is_ready else None)
    yield
    if node.ready_s > stopped_s:
        raise Violation("duplicate-runs", f"{node} has started with the ID of {original}")
    node.machine.cut_power()
    put_file(disk, NODES_FILE, own)
    node.start()


@fault(runs_alone=True, applies=lambda settings: settings.is_cluster and not settings.is_slow)
def copied_nodes_conf(run: Injection) -> Steps:
    """This runs alone, because "a duplicate is recognized only if the original answers within 2 seconds"."""
    return start_as_duplicate(run, run.world.data_nodes)


@fault(applies=lambda settings: can_empty_a_node(settings) and settings.replicas)
def lost_nodes_conf(run: Injection) -> Steps:
    """Start a node without its identity, which it refuses if it has keys. Remove its old ID and add it again.

    If `del-node` refuses because the shard needs the node's data, the operator restores its directory.
    """
    world = run.world
    with changing_members(run):
        node = _stop_one(run, world.data_nodes)
        disk, node.may_exit = node.machine.disk, True
        directory, saved = disk.find(DATA_DIRECTORY), _parse(read_file(disk, NODES_FILE))
        assert isinstance(directory, Directory)
        backup = deepcopy(directory.entries)
        _replace(run, node, NODES_FILE, {"deleted": [None]})
        run.truth.on_files_changed(node)
        world.data_nodes.remove(node)
        node.start()
        yield
        members = [*world.data_nodes]
        is_removed = remove(world, saved.my_id, members)
        wipe(node)
        if is_removed:
            node.start()
            add(world, node, members, saved.records[saved.my_id].shard_id)
        else:
            run.hit(node, detail="is undone")
            directory.change({**backup})
            disk.sync_all()
            world.data_nodes.append(node)
            node.start()


# sentinel.conf


@fault(2, runs_alone=True, applies=lambda settings: settings.has_sentinels)
def old_sentinel_conf(run: Injection) -> Steps:
    """Restore an earlier sentinel.conf, or replace a lost one with the first, which has no ID.

    This runs alone, because a Sentinel that forgets its vote during an election can vote again.
    """
    node = _stop_one(run, run.world.sentinels)
    earlier = node.machine.disk.overwritten[CONFIG_FILE]
    _replace(run, node, CONFIG_FILE, {"installed again": earlier[:1], "old": earlier[1:]})
    yield
    node.start()
