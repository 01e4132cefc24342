"""The replies of COMMAND INFO, COMMAND DOCS and HELP subcommands, generated from the command definitions."""

from ..execution.acl.categories import acl_categories
from ..execution.client import Client
from ..execution.command import FLAGS, Command, KeySpec, subcommands_of
from ..execution.syntax import Argument, parse_syntax
from ..protocol.reply import EMPTY_ARRAY, Resp2, array, bulk, bulk_array, help_lines, integer, simple

HIDDEN_FLAGS = frozenset({"may_replicate", "movablekeys"})


def legacy_range(command: Command) -> tuple[int, int, int, bool]:
    """Return COMMAND's legacy key fields: first key, last key, step, and whether the keys are movable."""
    specs = command.key_specs
    movable = command.find_keys is not None and not specs
    first = last = step = 0
    for spec in specs:
        if len(specs) == 1 and spec.is_range:
            movable = "incomplete" in spec.flags
            return spec.index, spec.last + spec.index if spec.last >= 0 else spec.last, spec.step, movable
        if not spec.is_range or spec.step != 1 or (last and last != spec.index - 1):
            movable = True
            continue
        movable = movable or "incomplete" in spec.flags
        first = min(first or spec.index, spec.index)
        last = spec.index + spec.last if spec.last >= 0 else spec.last
        step = 1
    return first, last, step, movable


def info_entry(resp: Resp2, command: Command) -> bytes:
    """Encode a command's entry in COMMAND INFO."""
    first, last, step, movable = legacy_range(command)
    shown = {flag for flag in command.flags if flag not in HIDDEN_FLAGS} | ({"movablekeys"} if movable else set())
    flags = [simple(flag.encode()) for flag in FLAGS if flag in shown]
    subcommands = [info_entry(resp, sub) for sub in subcommands_of(command)]
    return array(
        [
            bulk(command.name.encode()),
            integer(command.arity),
            resp.set(flags),
            integer(first),
            integer(last),
            integer(step),
            resp.set([simple(b"@" + name.encode()) for name in acl_categories(command)]),
            resp.bulk_set([tip.encode() for tip in command.tips]),
            resp.set([_key_spec(resp, spec) for spec in command.key_specs]),
            array(subcommands) if subcommands else resp.set([]),
        ]
    )


def key_flags(resp: Resp2, flags: str) -> bytes:
    """Encode the flags of a key specification."""
    return resp.set([simple(flag.encode()) for flag in flags.split()])


def _key_spec(resp: Resp2, spec: KeySpec) -> bytes:
    if spec.unknown is not None:
        unknown = resp.map([bulk(b"type"), bulk(b"unknown"), bulk(b"spec"), resp.map([])])
        return resp.map(
            [bulk(b"flags"), key_flags(resp, spec.flags), bulk(b"begin_search"), unknown, bulk(b"find_keys"), unknown]
        )
    if spec.keyword is not None:
        word, start = spec.keyword
        spec_map = resp.map([bulk(b"keyword"), bulk(word), bulk(b"startfrom"), integer(start)])
        begin = [bulk(b"type"), bulk(b"keyword"), bulk(b"spec"), spec_map]
    else:
        begin = [
            bulk(b"type"),
            bulk(b"index"),
            bulk(b"spec"),
            resp.map([bulk(b"index"), integer(spec.index)]),
        ]
    if spec.keynum is not None:
        names, numbers, kind = (b"keynumidx", b"firstkey", b"keystep"), spec.keynum, b"keynum"
    else:
        names, numbers, kind = (
            (b"lastkey", b"keystep", b"limit"),
            (spec.last, spec.step, spec.limit),
            b"range",
        )
    spec_map = resp.map(
        [part for pair in zip(names, numbers, strict=True) for part in (bulk(pair[0]), integer(pair[1]))]
    )
    find = [bulk(b"type"), bulk(kind), bulk(b"spec"), spec_map]
    fields = [bulk(b"flags"), key_flags(resp, spec.flags), bulk(b"begin_search"), resp.map(begin)]
    return resp.map([*fields, bulk(b"find_keys"), resp.map(find)])


def arguments_of(command: Command) -> tuple[Argument, ...]:
    """Return the argument tree of a command's syntax line. Containers have none."""
    if command.arguments is not None:
        return command.arguments
    return () if command.subcommands else parse_syntax(command.syntax, 2 if command.parent else 1)


def docs_entry(resp: Resp2, command: Command) -> bytes:
    """Encode a command's entry in COMMAND DOCS."""
    fields: list[bytes] = []
    texts = (
        ("summary", command.summary),
        ("since", command.since),
        ("group", command.group),
        ("complexity", command.complexity),
        ("module", command.module),
    )
    for name, text in texts:
        if text:
            fields += [bulk(name.encode()), bulk(text.encode())]
    if command.history:
        entries = [bulk_array([since.encode(), change.encode()]) for since, change in command.history]
        fields += [bulk(b"history"), resp.set(entries)]
    arguments = arguments_of(command)
    if arguments:
        counter = _SpecCounter(len(command.key_specs))
        fields += [bulk(b"arguments"), array([_argument(resp, one, counter) for one in arguments])]
    subcommands = subcommands_of(command)
    if subcommands:
        entries = [part for sub in subcommands for part in (bulk(sub.name.encode()), docs_entry(resp, sub))]
        fields += [bulk(b"subcommands"), resp.map(entries)]
    return resp.map(fields)


class _SpecCounter:
    """Assigns key arguments to key specifications in order. Any extra ones belong to the last specification."""

    def __init__(self, specs: int) -> None:
        self.specs = specs
        self.used = 0

    def next(self) -> int:
        self.used += 1
        return min(self.used, self.specs) - 1


def _argument(resp: Resp2, argument: Argument, counter: _SpecCounter) -> bytes:
    name = argument.name.encode()
    fields = [bulk(b"name"), bulk(name), bulk(b"type"), bulk(argument.kind.encode())]
    if argument.kind not in ("oneof", "block"):
        fields += [bulk(b"display_text"), bulk(name)]
    if argument.kind == "key" and counter.specs:
        fields += [bulk(b"key_spec_index"), integer(counter.next())]
    if argument.token:
        fields += [bulk(b"token"), bulk(argument.token.encode())]
    marks = [name for name in ("optional", "multiple", "multiple_token") if getattr(argument, name)]
    if marks:
        fields += [bulk(b"flags"), resp.set([simple(mark.encode()) for mark in marks])]
    if argument.children:
        fields += [
            bulk(b"arguments"),
            array([_argument(resp, child, counter) for child in argument.children]),
        ]
    return resp.map(fields)


def container_help(client: Client) -> bytes:
    """Return the reply to the running container's HELP subcommand."""
    running = client.command
    container = running.parent if running is not None else None
    if container is None:
        return EMPTY_ARRAY
    name = container.name.upper()
    lines = [f"{name} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"]
    if container.args_min == 1:
        lines += ["(no subcommand)", f"    {container.summary}"]
    for sub in {sub.function: sub for sub in subcommands_of(container)}.values():  # aliases share a function
        if not sub.name.endswith("|help"):
            lines += [sub.syntax.split(" -> ", 1)[0].removeprefix(name + " "), f"    {sub.summary}"]
    return help_lines([*lines, "HELP", "    Print this help."])
