"""The swarm's templates cover the command table, and have effects. `test_whole_nodes` checks what seeds reach."""

import re
from collections import Counter
from collections.abc import Iterable, Iterator
from random import Random

import hiredis
import pytest
import trio
from pyredis_cluster.node.execution.command import Command
from pyredis_cluster.node.execution.dispatch.replay import Replayer
from pyredis_cluster.node.storage.types import rewrite
from pyredis_cluster.node.storage.types.payload import dump_value

from tests.simulator.nodes.reach import list_write_commands
from tests.simulator.nodes.swarm.generator import PREFIX, USES_PER_KEY, WRAPPERS, Generator, Mix
from tests.simulator.nodes.swarm.grammar import expand, parse
from tests.simulator.nodes.swarm.templates import (
    FAMILIES,
    KEY_COMMANDS,
    NOT_GENERATED,
    SERVER_COMMANDS,
    WIPING_COMMANDS,
    split_lines,
)
from tests.simulator.nodes.truth.contents import Entry, read_entry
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


def replay(node: Node, commands: Iterable[list[bytes]], key: bytes) -> Entry | None:
    """Apply commands as a replica does, and return a key."""
    client = node.server.create_replay_client()
    Replayer(client, lambda reply, name: pytest.fail(f"{name}: {reply!r}")).apply([*commands])
    return read_entry(client.db, key)


@pytest.mark.parametrize(
    "seeds", [pytest.param(20, marks=pytest.mark.exhaustive), pytest.param(500, marks=pytest.mark.long)]
)
@pytest.mark.parametrize("family", FAMILIES)
async def test_every_generated_value_survives_each_way_of_copying_it(
    nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch, family: str, seeds: int
) -> None:
    """A simulated run rewrites or dumps only a few of its values. This does it after every command."""
    monkeypatch.setattr(rewrite, "ELEMENTS_MAX", 2)
    node, replica, target = (Node(databases="1") for _ in range(3))
    node.serve(nursery)
    [database], templates = node.server.keyspace.databases, split_lines(FAMILIES[family].templates)
    key = b"%b{}:%b:0" % (PREFIX, family.encode())
    for rng in map(Random, range(int(seeds * FAMILIES[family].weight))):
        mix = Mix([(family, each) for each in rng.choices(templates, k=6)], [], [], keys=1)
        generator = Generator("", rng, lambda: node.server.clock.unix_ms)
        node.ask("DEL", key)
        for args in (args for _ in range(USES_PER_KEY - 1) for args in generator.generate(mix, database=0)):
            await run(node, generator, args)
            entry, value, journal = read_entry(database, key), database.get_raw(key), node.propagated()
            assert replay(replica, journal, key) == entry, args
            if journal and entry:
                restore = [b"RESTORE", key, b"%d" % (entry.expiry_ms or 0), dump_value(value), b"ABSTTL"]
                steps = [*rewrite.rewrite_key(key, value, entry.expiry_ms)]
                for commands in steps, [restore]:
                    assert replay(target, [[b"DEL", key], *commands], key) == entry, args
                # A migration's target may rewrite its AOF, or sync a replica, while it has only a part of the value.
                done = rng.randint(1, len(steps))
                if part := replay(target, [[b"DEL", key], *steps[:done]], key):
                    copy = [*rewrite.rewrite_key(key, target.client.db.get_raw(key), part.expiry_ms)]
                    assert replay(target, [[b"DEL", key], *copy, *steps[done:]], key) == entry, args


def test_template_expands_to_each_of_its_forms() -> None:
    rng = Random(1)
    found = {
        b" ; ".join(map(b" ".join, expand("A <'b|' | c{1..2}...> [; word]", lambda _: parse("D"), rng)))
        for _ in range(1000)
    }
    assert {b"A b|", b"A b| ; D", b"A c1", b"A c2 c1 c2 ; D"} < found
    assert len(found) == 2 * (1 + 2 + 4 + 8)
