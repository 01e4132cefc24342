"""Split a multi-key command by slot, and merge the replies."""

from collections.abc import Callable, Sequence
from typing import Any

from pyredis_cluster.gossip.model.slots import key_slot

from .command_table import Combine


def split_by_slot(args: Sequence[bytes], step: int) -> tuple[dict[int, list[bytes]], list[int]]:
    """Return the command for each slot, and the `order` argument for `combine_replies`.

    `step` is the distance between keys in `args`.
    """
    by_slot: dict[int, list[int]] = {}
    for index in range(1, len(args), step):
        by_slot.setdefault(key_slot(args[index]), []).append(index)
    parts = {
        slot: [args[0], *(word for index in indexes for word in args[index : index + step])]
        for slot, indexes in by_slot.items()
    }
    return parts, [(index - 1) // step for indexes in by_slot.values() for index in indexes]


def _first(replies: list[Any]) -> Any:
    return replies[0]


def _sum_by_name(replies: list[Any]) -> list[Any]:
    return [sum(column) if index % 2 else column[0] for index, column in enumerate(zip(*replies, strict=True))]


def _chain(replies: list[Any]) -> list[Any]:
    return [item for reply in replies for item in reply]


def _pick(replies: list[Any]) -> Any:
    return next((reply for reply in replies if reply is not None), None)


def _all_true(replies: list[Any]) -> list[int]:
    return [min(items) for items in zip(*replies, strict=True)]


_COMBINERS: dict[Combine, Callable[[list[Any]], Any]] = {
    Combine.FIRST: _first,
    Combine.SUM: sum,
    Combine.SUM_BY_NAME: _sum_by_name,
    Combine.MIN: min,
    Combine.AND: _all_true,
    Combine.CHAIN: _chain,
    Combine.ORDER: _chain,
    Combine.PICK: _pick,
}


def combine_replies(combine: Combine, replies: list[Any], order: Sequence[int]) -> Any:
    """Merge the replies of several nodes.

    For `Combine.ORDER`, `order[i]` is the result position of item i of the concatenated replies.
    """
    combined = _COMBINERS[combine](replies)
    if combine is not Combine.ORDER:
        return combined
    result = [None] * len(order)
    for place, item in zip(order, combined, strict=True):
        result[place] = item
    return result
