"""Find the steps that would leave saved keys on a node with neither an AOF nor save points."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress

from ..errors import NodeRefused
from .durability import unsafe_in_sync_mode
from .losses import Loss, Risk
from .settings import predict_settings, read_settings
from .topology import Member, Topology

PERSISTENCE_SETTINGS = ("appendonly", "save")


def list_persistence_losses(member: Member, settings: Mapping[str, str | None]) -> Iterator[Loss]:
    """Yield a loss if new settings would stop a node from saving its keys."""
    old = read_settings(member.connection, PERSISTENCE_SETTINGS)
    new = predict_settings(member, old, settings)
    if not is_persistent(new) and new != old:
        problem = f"{member.address} would stop saving its keys, so a restart of its shard would lose them"
        yield Loss(Risk.DATA, problem, "Keep `appendonly` or `save`")
    elif member.is_sync and (old["appendonly"], new["appendonly"]) == ("yes", "no"):
        yield unsafe_in_sync_mode(f"{member.address} would stop writing its AOF")


def list_newcomer_losses(
    topology: Topology, newcomers: Iterable[Member], settings: Mapping[str, str | None]
) -> Iterator[Loss]:
    """Yield a loss for each joining node that would not save keys that the cluster saves now.

    Args:
        settings: The catalog's entries, which override a node's config file.
    """

    def would_save_keys(node: Member) -> bool:
        return is_persistent(predict_settings(node, read_settings(node.connection, PERSISTENCE_SETTINGS), settings))

    volatile = [node for node in newcomers if not (node.myself.is_witness or would_save_keys(node))]
    if volatile and _find_saving_holder(topology.members.values()):
        for node in volatile:
            problem = f"{node.address} would join without saving its keys, which the cluster's other nodes do"
            yield Loss(Risk.DATA, problem, "Add `appendonly` or `save` to its config file")


def list_move_losses(sources: Iterable[Member], target: Member) -> Iterator[Loss]:
    """Yield a loss if keys that one of the sources saves would move to a primary that saves nothing."""
    with suppress(NodeRefused):  # CONFIG may be forbidden.
        if not _saves_keys(target) and (source := _find_saving_holder(sources)):
            problem = f"{target.address} does not save its keys, unlike {source.address}"
            yield Loss(Risk.DATA, problem, "Give all nodes `appendonly` or `save` with `config set`")


def _find_saving_holder(nodes: Iterable[Member]) -> Member | None:
    return next((node for node in nodes if node.key_count and _saves_keys(node)), None)


def _saves_keys(node: Member) -> bool:
    return is_persistent(read_settings(node.connection, PERSISTENCE_SETTINGS))


def is_persistent(settings: Mapping[str, str]) -> bool:
    """Return whether a node with these settings has an AOF or save points."""
    return settings.get("appendonly") != "no" or settings.get("save") != ""
