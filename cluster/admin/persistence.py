"""Find the steps that would leave saved keys on a node with neither an AOF nor save points."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from ..errors import NodeRefused
from .durability import unsafe_in_sync_mode
from .losses import Loss, Risk
from .settings import predict_settings, read_settings
from .topology import Member

PERSISTENCE_SETTINGS = ("appendonly", "save")


def list_persistence_losses(member: Member, settings: Mapping[str, str | None]) -> Iterator[Loss]:
    """Yield a loss if new settings would stop a node from saving its keys."""
    old = _read_persistence(member)
    new = predict_settings(member, old, settings)
    if not is_persistent(new) and new != old:
        problem = f"{member.address} would stop saving its keys, so a restart of its shard would lose them"
        yield Loss(Risk.DATA, problem, "Keep `appendonly` or `save`")
    elif member.is_sync and (old["appendonly"], new["appendonly"]) == ("yes", "no"):
        yield unsafe_in_sync_mode(f"{member.address} would stop writing its AOF")


def list_copy_losses(
    sources: Iterable[Member], target: Member, settings: Mapping[str, str | None] | None = None
) -> Iterator[Loss]:
    """Yield a loss if a node may be given keys that one of the sources saves, and would not save them.

    Args:
        settings: The catalog entries that the target will have applied by then.
    """
    try:
        if is_persistent(predict_settings(target, _read_persistence(target), settings or {})):
            return
        source = next((each for each in sources if each.key_count and is_persistent(_read_persistence(each))), None)
    except NodeRefused as error:
        if error.code in ("NOPERM", "ERR"):  # CONFIG may be forbidden or renamed.
            return
        raise
    if source:
        problem = f"{target.address} does not save its keys, unlike {source.address}"
        yield Loss(Risk.DATA, problem, "Give all nodes `appendonly` or `save`, as with `config set`")


def _read_persistence(node: Member) -> dict[str, str]:
    return read_settings(node.connection, PERSISTENCE_SETTINGS)


def is_persistent(settings: Mapping[str, str]) -> bool:
    """Return whether a node with these settings has an AOF or save points."""
    return settings.get("appendonly") != "no" or settings.get("save") != ""
