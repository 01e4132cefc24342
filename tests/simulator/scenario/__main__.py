"""Play scripted scenarios: `python -m tests.simulator.scenario`.

A script has a title and comments, followed by blocks of commands, `----` and the expected output. The seed and the
delays are fixed, so the output is always the same. `--rewrite` updates it in the file.
"""

import sys
from argparse import ArgumentParser
from dataclasses import dataclass, field
from difflib import unified_diff
from pathlib import Path

from .commands import COMMANDS
from .events import MESSAGES, render
from .stage import GONE, Stage

SEPARATOR = "----"


class ScenarioError(Exception):
    """A script is invalid, or one of its expectations failed."""


@dataclass(slots=True)
class Block:
    """Commands with their line numbers, and their expected output."""

    commands: list[tuple[int, str]] = field(default_factory=list)
    source: list[str] = field(default_factory=list)
    expected: list[str] = field(default_factory=list)


def parse(text: str) -> list[Block]:
    """Split a script into blocks, or raise ScenarioError."""
    blocks = [Block()]
    in_output = False
    for number, line in enumerate(text.splitlines(), 1):
        block = blocks[-1]
        if in_output:
            if line.strip():
                block.expected.append(line)
                continue
            blocks.append(Block(source=[line]))
            in_output = False
        elif line.strip() == SEPARATOR:
            block.source.append(SEPARATOR)
            in_output = True
        else:
            block.source.append(line)
            if line.strip() and not line.startswith("#"):
                block.commands.append((number, line.strip()))
    last = blocks[-1]
    if last.commands and not in_output:
        raise ScenarioError(f"line {last.commands[0][0]}: commands without a {SEPARATOR} after them")
    return blocks


def play(text: str, *, exact: bool = False, messages: bool = False) -> str:
    """Run a script and return it with its actual output, or raise ScenarioError.

    For debugging, `exact` shows times in milliseconds and `messages` shows every datagram.
    """
    stage = Stage()
    lines: list[str] = []
    for block in parse(text):
        lines += block.source
        if SEPARATOR not in block.source:
            continue
        start_ms = stage.simulation.now_ms
        for number, command in block.commands:
            try:
                _perform(stage, command)
            except (ValueError, KeyError, AssertionError) as error:
                raise ScenarioError(f"line {number}: {command}: {error}") from error
            if messages:
                stage.observer.details.add(MESSAGES)
            if command.startswith("cluster"):
                start_ms = stage.simulation.now_ms
                lines += stage.layout()
        shown = render(stage.observer.take(), start_ms, stage.names + GONE, exact=exact)
        lines += shown if shown or lines[-1] != SEPARATOR else ["nothing"]
    return "\n".join(lines) + "\n"


def _perform(stage: Stage, command: str) -> None:
    name, _, rest = command.partition(" ")
    perform = COMMANDS.get(name)
    if perform is None:
        raise ValueError(f"no such command: {name}")
    perform(stage, rest.strip())


def main(arguments: list[str] | None = None) -> int:
    parser = ArgumentParser(
        prog="python -m tests.simulator.scenario",
        description="Play scenarios and compare their output with the expected one.",
    )
    parser.add_argument("files", nargs="+", type=Path, metavar="FILE")
    how = parser.add_mutually_exclusive_group()
    how.add_argument("--rewrite", action="store_true", help="update the expected output in the files")
    how.add_argument("--exact", action="store_true", help="print the scenario with times in milliseconds")
    parser.add_argument("--messages", action="store_true", help="with --exact: print each datagram, too")
    options = parser.parse_args(arguments)
    failures = 0
    for path in options.files:
        text = path.read_text()
        try:
            played = play(text, exact=options.exact, messages=options.exact and options.messages)
        except ScenarioError as error:
            print(f"{path}: {error}", file=sys.stderr)
            failures += 1
            continue
        if options.exact:
            sys.stdout.write(played)
        elif options.rewrite:
            path.write_text(played)
        elif played != text:
            sys.stdout.writelines(unified_diff(text.splitlines(True), played.splitlines(True), str(path), "played"))
            failures += 1
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
