"""What the importer learns from the target about its modules, whose code it does not run."""

from typing import Any, NoReturn

from pyredis_cluster.node.execution.command import FLAGS, Command, CommandTable, KeySpec

from ..admin.values import is_module_value
from ..backup.layout import Servers
from ..backup.restore import KeySurvey, try_restore
from ..errors import NodeRefused, OperatorError
from .errors import is_transient


def check_value_types(target: Servers, survey: KeySurvey) -> None:
    """Raise OperatorError if a value of a module is rejected by the primary that serves its key."""
    samples = [(db, key, value) for (_, db, _), (key, value) in survey.samples.items() if is_module_value(value)]
    if not samples:
        return
    with target.read() as layout:
        for database, key, value in samples:
            try:
                try_restore(
                    layout.topology.members[layout.find_owner(database, key)].connection, layout, database, key, value
                )
            except OperatorError as error:
                if isinstance(cause := error.__cause__, NodeRefused) and is_transient(cause):
                    raise cause from None
                raise


class TargetCommands:
    """The target's commands: those in `table`, and those of its modules, read with COMMAND INFO on first use."""

    def __init__(self, table: CommandTable, target: Servers) -> None:
        self._table = table
        self._target = target
        self._fetched: dict[bytes, Command] = {}

    def find(self, args: list[bytes]) -> Command | None:
        """Return the command or subcommand, or None if the target lacks it."""
        if (command := self._table.find_for_replay(args)) is not None:
            return command
        name = args[0].lower()
        if name not in self._fetched:
            with self._target.read() as layout:
                (entry,) = layout.shards[0].connection.call("COMMAND", "INFO", name)
            if entry is None:
                return None
            self._fetched[name] = _parse_command(entry)
        command = self._fetched[name]
        return command.subcommands.get(b"".join(args[1:2]).lower()) if command.subcommands else command


def _parse_command(entry: list[Any]) -> Command:
    name, arity, flags, *_, tips, key_specs, subcommands = entry
    return Command(
        name=name.decode(),
        function=_reject_call,
        arity=arity,
        flags=frozenset(map(bytes.decode, flags)).intersection(FLAGS),
        key_specs=tuple(map(_parse_key_spec, key_specs)),
        categories=(),
        since="",
        group="module",
        tips=tuple(map(bytes.decode, tips)),
        subcommands={each[0].partition(b"|")[2]: _parse_command(each) for each in subcommands},
    )


def _reject_call(*_: object) -> NoReturn:
    raise AssertionError("only the target runs module commands")


def _parse_key_spec(reply: list[Any]) -> KeySpec:
    begin, find = (_to_dict(_to_dict(_to_dict(reply)[part])[b"spec"]) for part in (b"begin_search", b"find_keys"))
    return KeySpec(
        b" ".join(_to_dict(reply)[b"flags"]).decode(),
        index=begin.get(b"index", 0),
        keyword=(begin[b"keyword"], begin[b"startfrom"]) if b"keyword" in begin else None,
        last=find.get(b"lastkey", 0),
        step=find.get(b"keystep", 1),
        limit=find.get(b"limit", 0),
        keynum=(find[b"keynumidx"], find[b"firstkey"], find[b"keystep"]) if b"keynumidx" in find else None,
    )


def _to_dict(pairs: list[Any]) -> dict[bytes, Any]:
    return dict(zip(pairs[::2], pairs[1::2], strict=True))
