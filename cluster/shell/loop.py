"""The read-eval-print loop of `open`."""

import sys
import time
from collections.abc import Callable, Iterable, Sequence

import click
from pyredis_cluster.node.protocol.quoting import split_args

from ..admin.plan import Address
from ..errors import NodeRefused, NodeUnreachable
from .docs import CommandDoc, read_docs
from .replies import Reply, format_reply, is_text_command, raw_reply
from .session import STREAMING, Session

# Slower commands are followed by their duration.
SLOW_COMMAND_S = 0.5
_HELP = """\
Type a command, such as `set greeting hello`. Tab completes command names, and the arrow keys browse the history.
`help COMMAND` describes a command, `help @GROUP` lists a group, `5 COMMAND` runs it five times, and `exit` quits."""


def show(reply: Reply, args: Sequence[bytes], *, formatted: bool) -> None:
    """Print a reply, either quoted and numbered as redis-cli does on a terminal, or raw."""
    if formatted:
        click.echo(format_reply(reply, as_text=is_text_command(args)))
    else:
        click.echo(raw_reply(reply))


def show_redirect(slot: int, address: Address) -> None:
    """Print redis-cli's notice of a redirect."""
    click.echo(f"-> Redirected to slot [{slot}] located at {address}")


class Shell:
    """Runs command lines in one session. `failures` counts error replies and connection failures."""

    def __init__(self, session: Session, *, formatted: bool) -> None:
        self._session = session
        self._is_formatted = formatted
        self._docs: dict[str, CommandDoc] = {}
        self.failures = 0
        self._has_lost_transaction = False

    @property
    def docs(self) -> dict[str, CommandDoc]:
        """The server's commands by name. They are read on first use, and again if that failed, as before AUTH."""
        self._docs = self._docs or read_docs(self._session)
        return self._docs

    @property
    def prompt(self) -> str:
        """The prompt: the node, the database if it is not 0, and whether a transaction is open."""
        session = self._session
        database = f"[{session.database}]" if session.database else ""
        transaction = "(TX)" if session.queued is not None else ""
        return f"{session.address}{database}{transaction}> "

    def run_lines(self, lines: Iterable[bytes]) -> None:
        """Run piped input until `exit` or EOF, continuing after errors, except after losing a transaction."""
        for line in lines:
            if not self.run_line(line):
                return
            if self._has_lost_transaction:
                self._fail("The remaining input was not run, because it may depend on that transaction.")
                return

    def run_prompt(self, read: Callable[[str], str]) -> None:
        """Run interactive input until the user exits. Ctrl-C interrupts only the current command."""
        while True:
            try:
                line = read(self.prompt)
            except EOFError:
                return
            try:
                if not self.run_line(line.encode("utf-8", "surrogateescape")):
                    return
            except KeyboardInterrupt:
                # Its reply would be mistaken for that of the next command.
                self._session.close()
                click.echo()

    def run_line(self, line: bytes) -> bool:
        """Run one line. Return False if it asks to exit."""
        args = split_args(line)
        if args is None:
            self._fail("Invalid argument(s)")
            return True
        if not args:
            return True
        name = args[0].lower()
        if name in (b"exit", b"quit"):
            return False
        if name in (b"help", b"?"):
            self._help(b" ".join(args[1:]).decode(errors="replace").upper())
        elif name == b"clear" and len(args) == 1:
            click.clear()
        elif name.isdigit() and len(args) > 1:
            for _ in range(int(name)):
                self._run(args[1:])
                if self._has_lost_transaction:
                    break
        else:
            self._run(args)
        return True

    def _run(self, args: Sequence[bytes]) -> None:
        started_s = time.monotonic()
        was_transactional, self._has_lost_transaction = self._session.is_transactional, False
        try:
            reply = self._session.run(args)
            self.failures += reply.is_error
            show(reply, args, formatted=self._is_formatted)
            if args[0].upper() in STREAMING and not reply.is_error:
                self._stream(args)
        except (NodeUnreachable, NodeRefused) as error:
            self._fail(f"Error: {error}")
            self._has_lost_transaction = was_transactional and not self._session.is_transactional
        elapsed_s = time.monotonic() - started_s
        if self._is_formatted and elapsed_s >= SLOW_COMMAND_S:
            click.echo(f"({elapsed_s:.2f}s)")

    def _stream(self, args: Sequence[bytes]) -> None:
        if self._is_formatted:
            click.echo("Reading messages... (press Ctrl-C to quit)")
        for message in self._session.messages():
            show(message, args, formatted=self._is_formatted)

    def _fail(self, text: str) -> None:
        self.failures += 1
        click.echo(text, err=not self._is_formatted)

    def _help(self, topic: str) -> None:
        """Print help for a command, for a family such as CONFIG or JSON, or for an @group."""
        if not topic:
            click.echo(_HELP)
            groups = ", ".join(sorted({f"@{doc.group}" for doc in self.docs.values()}))
            click.echo(f"Groups: {groups or 'unknown, because the server did not answer COMMAND DOCS'}")
            return
        found = [
            doc
            for name, doc in self.docs.items()
            if topic in (name, f"@{doc.group.upper()}") or name.startswith((f"{topic} ", f"{topic}."))
        ]
        if not found:
            self._fail(f"No help for '{topic.lower()}'.")
        for doc in found:
            click.echo(f"\n  {click.style(doc.name, bold=True)} {doc.syntax}")
            for label, text in (("summary", doc.summary), ("since", doc.since), ("group", doc.group)):
                if text:
                    click.echo(f"  {label}: {text}")


def show_push(reply: Reply) -> None:
    """Print a push message, such as a key invalidation."""
    click.echo(f"-> {' '.join(format_reply(item) for item in reply.items)}")


def both_are_terminals() -> bool:
    """Return whether both stdin and stdout are terminals."""
    return sys.stdin.isatty() and sys.stdout.isatty()
