"""Find the steps that would lose keys because a node has neither an AOF nor save points."""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from enum import IntEnum

from pyredis_cluster.node.config.table import PERSISTENCE_SETTINGS

from .._util.terminal import counted
from ..errors import NodeRefused, OperatorError
from .connections import AdminConnection
from .durability import unsafe_in_sync_mode
from .losses import Loss, Risk
from .plan import Address
from .settings import predict_settings, read_settings
from .survival import EVENTS, predict_losses, survives_stop
from .topology import Member, Topology


class _Saving(IntEnum):
    """Whether a node saves its keys. Only CONFIG shows the save points, and it may be forbidden or renamed."""

    NO = 0
    UNKNOWN = 1
    YES = 2


def list_persistence_losses(member: Member, settings: Mapping[str, str | None]) -> Iterator[Loss]:
    """Yield a loss if new settings would stop a node from saving its keys or, in sync mode, make it save them later."""
    old = _read_persistence(member)
    new = predict_settings(member, old, settings)
    if not is_persistent(new) and any(new[name] != old[name] for name in ("appendonly", "save")):
        problem = f"{member.address} would stop saving its keys, so a restart of its shard would lose them"
        yield Loss(Risk.DATA, problem, "Keep `appendonly` or `save`")
    elif survives_stop(old) and not survives_stop(new):
        problem = f"{member.address} would not save its keys when it is stopped or restarted"
        yield Loss(Risk.DATA, problem, "Keep `shutdown-on-sigterm` from skipping the snapshot")
    elif member.is_sync:
        events = zip(EVENTS, predict_losses(old), predict_losses(new), strict=True)
        if worse := [event for event, before, after in events if after.rank > before.rank]:
            yield unsafe_in_sync_mode(f"{member.address} would keep fewer writes when {worse[0]}")


def find_saving_source(members: Iterable[Member]) -> Member | None:
    """Return the node with keys that is most certain to save them, or None if no node has keys."""
    return max((each for each in members if each.key_count), key=_predict_saving, default=None)


def list_copy_losses(
    source: Member, target: Member, settings: Mapping[str, str | None] | None = None
) -> Iterator[Loss]:
    """Yield a loss if the source has keys, and the target is less certain to save them.

    Args:
        settings: The catalog entries that the target will have applied by then.
    """
    if not source.key_count or (saving := _predict_saving(target, settings)) >= _predict_saving(source):
        return
    if saving is _Saving.UNKNOWN:
        problem = f"{target.address} rejects CONFIG GET, so it may not save its keys as {source.address} does"
        yield Loss(Risk.DATA, problem, "Allow CONFIG GET on that node")
    else:
        problem = f"{target.address} does not save its keys, and would get those of {source.address}"
        yield Loss(Risk.DATA, problem, "Give all nodes `appendonly` or `save`, as with `config set`")


def list_move_losses(topology: Topology, source: Member, target: Member) -> Iterator[Loss]:
    """Yield a loss if slots would move to a primary, or to a whole shard, that is less certain to save them."""
    yield from list_copy_losses(source, target)
    if best_source := find_saving_source(topology.shard_of(source.node_id)):
        yield from list_copy_losses(best_source, max(topology.shard_of(target.node_id), key=_predict_saving))


def list_departure_losses(
    node: Member, shard: Iterable[Member], settings: Mapping[str, str | None] | None = None
) -> Iterator[Loss]:
    """Yield a loss if a node saves the keys of the shard that it is to leave, and no other node there does.

    Args:
        shard: The running nodes of that shard.
        settings: The catalog entries that the nodes will have applied by then.
    """
    others = [each for each in shard if each.node_id != node.node_id]
    if not (node.key_count and others):
        return
    if max(_predict_saving(each, settings) for each in others) < _predict_saving(node, settings):
        problem = f"without {node.address}, no running node would save the keys of its shard"
        yield Loss(Risk.DATA, problem, f"Give {others[0].address} `appendonly` or `save` first")


def list_stop_losses(node: Member) -> Iterator[Loss]:
    """Yield a loss if a node would not save its data when it stops, unless it follows a primary that answers."""
    # A node without keys can lose functions, indexes, or the deletion of keys that its old files still have.
    has_data = node.key_count or int(node.info["rdb_changes_since_last_save"])
    # A primary's replicas do not count. 1. A replica lags, or is stopped too. 2. The primary's last writes are lost.
    if has_data and not (_has_working_primary(node) or survives_stop(_read_persistence(node))):
        data = counted(node.key_count, "key") if node.key_count else "latest changes"
        problem = f"{node.address} does not save its {data} when it stops"
        yield Loss(Risk.DATA, problem, "Run `CONFIG SET shutdown-on-sigterm save` on that node first")


def _has_working_primary(node: Member) -> bool:
    """Ask the primary too, because the link to a primary that hangs counts as up until `repl-timeout`."""
    if node.info.get("master_link_status") != "up":
        return False
    address = Address(node.info["master_host"], int(node.info["master_port"]))
    with suppress(OperatorError), AdminConnection(address, node.connection.access) as primary:
        return bool(primary.call("PING"))
    return False


def _predict_saving(node: Member, settings: Mapping[str, str | None] | None = None) -> _Saving:
    try:
        current = _read_persistence(node)
    except NodeRefused as error:
        if error.code not in ("NOPERM", "ERR"):
            raise
        return _Saving.YES if node.info.get("aof_enabled") == "1" else _Saving.UNKNOWN
    return _Saving.YES if is_persistent(predict_settings(node, current, settings or {})) else _Saving.NO


def _read_persistence(node: Member) -> dict[str, str]:
    return read_settings(node.connection, PERSISTENCE_SETTINGS)


def is_persistent(settings: Mapping[str, str]) -> bool:
    """Return whether a node with these settings has an AOF or save points."""
    return settings.get("appendonly") != "no" or settings.get("save") != ""
