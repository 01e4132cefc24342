"""Ask for the missing options of `reshard`, with the questions of `redis-cli --cluster reshard`."""

import sys
from collections.abc import Sequence
from pathlib import Path

import click
from pyredis_cluster.gossip.model.slots import SLOT_COUNT

from .._util.terminal import counted
from ..admin.topology import Topology
from ..errors import OperatorError, PlanError
from .options import prompting
from .reshard_state import request_path


def require_without_terminal(ctx: click.Context, option: click.Parameter, value: object) -> object:
    """As a Click callback, reject a missing option that cannot be asked for."""
    if value is None and not (sys.stdin and sys.stdin.isatty()):
        raise click.MissingParameter("Pass --to and --slots, or run this in a terminal to be asked.", ctx, option)
    return value


def ask_for_reshard(
    topology: Topology, directory: Path, sources: Sequence[str], target: str | None, slot_count: int | None
) -> tuple[Sequence[str], str, int]:
    """List the primaries and ask for what is missing. Return the sources, the target and the number of slots."""
    owned = topology.owned
    if len(owned) < 2:
        raise PlanError("moving slots takes two reachable primaries. Add one with `add-node`.")
    sources = ["all"] if "all" in sources else [topology.find_id(name) for name in sources]
    target = target and topology.find_id(target)
    for node_id, slots in owned.items():
        click.echo(f"{node_id} {topology.members[node_id].address} {counted(len(slots), 'slot')}")
    with prompting():
        count = slot_count or _ask_count(SLOT_COUNT)
        target = target or _ask_target(topology, sources)
        sources = sources or _ask_sources(topology, target)
        available = sum(len(owned[each]) for each in owned if each != target and {each, "all"} & {*sources})
        may_resume = request_path(directory, target).exists()  # Then some of the slots have already moved.
        if slot_count is None and 0 < available < count and not may_resume:
            click.echo(f"The sources own only {counted(available, 'slot')}.")
            count = _ask_count(available)
    return sources, target, count


def _ask_count(maximum: int) -> int:
    question = f"How many slots do you want to move (from 1 to {maximum})?"
    return int(click.prompt(question, type=click.IntRange(1, maximum), prompt_suffix=" "))


def _ask_target(topology: Topology, sources: Sequence[str]) -> str:
    def parse(answer: str) -> str:
        return _parse_primary(topology, answer, sources)

    return str(click.prompt("What is the receiving node ID?", value_proc=parse, prompt_suffix=" "))


def _ask_sources(topology: Topology, target: str) -> list[str]:
    sources: list[str] = []

    def parse(answer: str) -> str:
        word = answer.strip().lower()
        if word == "done" and not sources:
            raise click.BadParameter("enter at least one source, or 'all'")
        return word if word in ("all", "done") else _parse_primary(topology, answer, [target])

    click.echo("Enter the source nodes and then 'done', or 'all' to take slots from all other primaries.")
    while (source := click.prompt(f"Source node #{len(sources) + 1}", value_proc=parse)) not in ("all", "done"):
        sources.append(source)
    return ["all"] if source == "all" else sources


def _parse_primary(topology: Topology, answer: str, other_side: Sequence[str]) -> str:
    """Return a primary's ID, or raise BadParameter, which makes Click ask again."""
    try:
        member = topology.find(answer.strip())
    except OperatorError as error:
        raise click.BadParameter(str(error)) from error
    if member.node_id not in topology.owned:
        raise click.BadParameter(f"{member.address} is a {member.myself.role}, not a primary")
    if member.node_id in other_side:
        raise click.BadParameter("the target cannot also be a source")
    return member.node_id
