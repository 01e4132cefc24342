"""Commands use only the keys that they declare, even if keys and values are named like options, or options repeat."""

from collections.abc import Iterator, Sequence
from itertools import groupby
from random import Random

from pyredis_cluster.node.execution.acl.rules import Permission, permission_for
from pyredis_cluster.node.execution.command import Command
from pyredis_cluster.node.execution.syntax import Argument, parse_syntax

from tests.support.node import Node

CALLS_PER_KEYWORD = 30
FILLERS = {
    "bitmap": "SET $key $value",
    "cms": "CMS.INITBYDIM $key 4 1 | CMS.INCRBY $key m $value",
    "generic": "RPUSH $key $value",
    "geo": "GEOADD $key 1 1 m 1 1 $value",
    "list": "RPUSH $key $value",
    "set": "SADD $key m $value",
    "sorted-set": "ZADD $key $value m",
    "stream": "XADD $key 9 f $value | XGROUP CREATE $key streams 0",
    "string": "SET $key $value",
    "tdigest": "TDIGEST.CREATE $key | TDIGEST.ADD $key $value",
}
"""The commands that create a key for each group or module type."""
VALID_VALUES = {"host": "127.0.0.1", "port": "0", "id": "0", "member": "m", "group": "streams", "encoding": "u8"}


def find_keywords(arguments: Sequence[Argument]) -> Iterator[str]:
    for argument in arguments:
        if argument.token:
            yield argument.token.lower()
        yield from find_keywords(argument.children)


def has_keywords(argument: Argument) -> bool:
    return any(find_keywords([argument]))


def generate(rng: Random, arguments: Sequence[Argument], names: list[str], count: int) -> Iterator[str]:
    """Yield arguments with repeated options in any order, lists of `count` items, and keys from `names`."""
    for are_options, (*group,) in groupby(arguments, has_keywords):
        if are_options:
            group = [each for each in group for _ in range(rng.choice([0, 0, 0, 1, 2]) if each.optional else 1)]
            rng.shuffle(group)
        for argument in group:
            for index in range(count - argument.optional if argument.multiple else 1):
                if argument.token and (index == 0 or argument.multiple_token):
                    yield argument.token
                if argument.children:
                    children = [rng.choice(argument.children)] if argument.kind == "oneof" else argument.children
                    yield from generate(rng, children, names, count)
                elif argument.name in VALID_VALUES:
                    yield VALID_VALUES[argument.name]
                elif argument.kind in ("key", "pattern") or (argument.kind == "string" and rng.random() < 0.5):
                    yield rng.choice(names)
                elif argument.kind != "pure-token":
                    yield str(count) if rng.random() < 0.9 else rng.choice(["0", "+1", "01", "-1", "3"])


def observe(node: Node, filler: str, values: dict[bytes, int], args: list[bytes]) -> tuple[bytes, dict[bytes, bytes]]:
    """Run a command on keys with these values. Return its reply and the dump of each key that it changed."""
    for name, value in values.items():
        for line in filler.replace("$value", str(value)).split("|"):
            node.ask(*(name if word == "$key" else word for word in line.split()))
    before = {name: node.run(b"DUMP", name) for name in args}
    node.run(b"MULTI")  # so that nothing blocks
    node.run(*args)
    reply = node.run(b"EXEC").removeprefix(b"*1\r\n")
    changed = {name: dump for name in before if (dump := node.run(b"DUMP", name)) != before[name]}
    node.run(b"DEL", *args)
    return reply, changed


def has_variable_keys(command: Command) -> bool:
    # The calls that a script makes are checked one by one.
    return command.group != "scripting" and any(not spec.is_range or spec.flags_of for spec in command.key_specs)


def test_commands_read_and_change_only_what_they_declare() -> None:
    node, rng = Node(), Random(1)
    for command in filter(has_variable_keys, node.server.table.each()):
        filler = FILLERS[command.name.partition(".")[0] if command.module else command.group]
        arguments = command.arguments or parse_syntax(command.syntax.replace('key|""', "key"), 1)
        names = ["a", "b", *find_keywords(arguments)]
        has_succeeded = False
        for _ in range(CALLS_PER_KEYWORD * len(names)):
            words = generate(rng, arguments, ["", *rng.sample(names, 2)], rng.randint(1, 3))
            args = [word.encode() for word in (command.name, *words)]
            values = {name: value for value, name in enumerate(args[1:], 100)}
            reply, changed = observe(node, filler, values, args)
            has_succeeded |= not reply.startswith(b"-") or reply.startswith(b"-IOERR")

            declared = [(args[at], permission_for(flags)) for at, flags in command.key_accesses(args)]
            if command.name != "xreadgroup":  # As in Redis, a consumer needs only the permission to read.
                assert changed.keys() <= {name for name, needs in declared if Permission.WRITE in needs}, args
            visible = {name: 99 for name, _ in declared}
            visible |= {name: values[name] for name, needs in declared if Permission.READ in needs}
            assert observe(node, filler, visible, args) == (reply, changed), args
        assert has_succeeded, command.name
