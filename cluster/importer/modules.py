"""What the importer learns from the target about its modules, whose code it does not run."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from pyredis_cluster.node.dispatch.command import KeySpec

from ..backup.layout import Servers
from ..backup.records import Record
from ..backup.restore import try_restore
from ..errors import NodeRefused, OperatorError
from .errors import is_transient


def check_value_types(target: Servers, samples: Collection[Record]) -> None:
    """Raise OperatorError if a value of a module is rejected by the primary that serves its key."""
    if not samples:
        return
    with target.read() as layout:
        for database, key, value, *_ in samples:
            try:
                try_restore(
                    layout.topology.members[layout.find_owner(database, key)].link, layout, database, key, value
                )
            except OperatorError as error:
                if isinstance(cause := error.__cause__, NodeRefused) and is_transient(cause):
                    raise cause from None
                raise


class ModuleCommands:
    """The key specifications of the target's module commands, read with COMMAND INFO on first use."""

    def __init__(self, target: Servers) -> None:
        self._target = target
        self._specs: dict[bytes, dict[bytes, list[KeySpec]]] = {}
        """By command and subcommand. A command without subcommands has the one entry b""."""

    def key_positions(self, args: list[bytes]) -> list[int]:
        """Return the indexes of the keys, or [] unless the command is a write of one of the target's modules."""
        name = args[0].lower()
        if name not in self._specs:
            self._specs[name] = self._fetch(name)
        by_subcommand = self._specs[name]
        specs = by_subcommand.get(b"") or by_subcommand.get(b"".join(args[1:2]).lower(), [])
        return [position for spec in specs for position in spec.positions(args)]

    def _fetch(self, name: bytes) -> dict[bytes, list[KeySpec]]:
        with self._target.read() as layout:
            (command,) = layout.shards[0].link.call("COMMAND", "INFO", name)
        entries = [] if command is None else command[9] or [command]
        return {
            full_name.partition(b"|")[2]: [*map(_parse_key_spec, key_specs)]
            for full_name, _, flags, *_, key_specs, _ in entries
            if b"module" in flags and b"write" in flags
        }


def _parse_key_spec(reply: list[Any]) -> KeySpec:
    begin, find = (_to_dict(_to_dict(_to_dict(reply)[part])[b"spec"]) for part in (b"begin_search", b"find_keys"))
    return KeySpec(
        "",
        index=begin.get(b"index", 0),
        keyword=(begin[b"keyword"], begin[b"startfrom"]) if b"keyword" in begin else None,
        last=find.get(b"lastkey", 0),
        step=find.get(b"keystep", 1),
        limit=find.get(b"limit", 0),
        keynum=(find[b"keynumidx"], find[b"firstkey"], find[b"keystep"]) if b"keynumidx" in find else None,
    )


def _to_dict(pairs: list[Any]) -> dict[bytes, Any]:
    return dict(zip(pairs[::2], pairs[1::2], strict=True))
