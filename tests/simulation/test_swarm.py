"""The swarm's templates cover the command table, and have effects. `test_whole_nodes` checks what seeds reach."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator
from random import Random

import hiredis
import trio
from pyredis_cluster.node.execution.command import Command

from tests.simulator.nodes.reach import list_write_commands
from tests.simulator.nodes.swarm.generator import WRAPPERS, Generator, Mix
from tests.simulator.nodes.swarm.grammar import expand, parse
from tests.simulator.nodes.swarm.templates import (
    FAMILIES,
    KEY_COMMANDS,
    NOT_GENERATED,
    SERVER_COMMANDS,
    WIPING_COMMANDS,
    split_lines,
)
from tests.support.node import Node, next_iteration

REQUESTS_PER_TEMPLATE = 40
MALFORMED = re.compile(r"syntax error|wrong number of arguments|unknown (sub)?command", re.IGNORECASE)


def list_mixes() -> Iterator[Mix]:
    """Yield a mix for each template."""
    for name, family in FAMILIES.items():
        for template in split_lines(family.templates):
            yield Mix([(name, template)], [], [], keys=2)
    for template in [*split_lines(KEY_COMMANDS), *split_lines(SERVER_COMMANDS), WIPING_COMMANDS]:
        yield Mix([("string", template)], [], [*WRAPPERS] * (template in KEY_COMMANDS), keys=2)


async def run(node: Node, generator: Generator, args: list[bytes]) -> Command | None:
    """Run a command until it times out, and return it if it had an effect."""
    dirty = node.server.keyspace.dirty
    reply = node.ask(*args)
    while node.client.blocked and not node.server.blocking.unblock(node.client, with_error=False):
        await next_iteration(node)  # It is a cluster-wide command.
    assert not (isinstance(reply, hiredis.ReplyError) and MALFORMED.search(str(reply))), (args, reply)
    generator.observe(args, reply)
    return node.server.table.resolve(args) if node.server.keyspace.dirty != dirty else None


async def test_every_write_command_is_generated_with_an_effect(nursery: trio.Nursery) -> None:
    node, effects = Node(), Counter[str]()
    node.serve(nursery)
    for number, mix in enumerate(list_mixes()):
        generator = Generator(str(number), Random(number), lambda: node.server.clock.unix_ms)
        for _ in range(REQUESTS_PER_TEMPLATE):
            commands = [await run(node, generator, args) for args in generator.generate(mix, database=0)]
            effects.update(command.name for command in commands if command)
    assert list_write_commands(node.server) - effects.keys() == set()
    assert not NOT_GENERATED.keys() & effects.keys()
    assert all(node.server.table.resolve(name.encode().split(b"|")).may_write for name in NOT_GENERATED)


def test_template_expands_to_each_of_its_forms() -> None:
    rng = Random(1)
    found = {
        b" ; ".join(map(b" ".join, expand("A <'b|' | c{1..2}...> [; word]", lambda _: parse("D"), rng)))
        for _ in range(1000)
    }
    assert {b"A b|", b"A b| ; D", b"A c1", b"A c2 c1 c2 ; D"} < found
    assert len(found) == 2 * (1 + 2 + 4 + 8)
