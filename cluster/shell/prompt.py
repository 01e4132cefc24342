"""The shell's line editor, with history, command completion and syntax hints.

It uses prompt_toolkit because `readline` is missing from some Python builds and cannot show hints.
"""

import re
from collections.abc import Iterable, Mapping

from prompt_toolkit import PromptSession
from prompt_toolkit.application import get_app
from prompt_toolkit.completion import CompleteEvent, Completer, Completion
from prompt_toolkit.document import Document
from prompt_toolkit.history import FileHistory, History, InMemoryHistory
from prompt_toolkit.key_binding import KeyBindings, KeyPressEvent
from prompt_toolkit.layout.processors import AfterInput
from pyredis_cluster.node.protocol.quoting import split_args

from ..local.registry import state_home
from .docs import CommandDoc

HISTORY_NAME = "history"
_SECRET = re.compile(
    rb"\s*(\d+\s+)?(AUTH|HELLO\s.*\sAUTH|MIGRATE\s.*\sAUTH2?|ACL\s+SETUSER|CONFIG\s+SET\s.*(pass|auth|secret))\b",
    re.IGNORECASE,
)


class _CommandHistory(FileHistory):
    """A history file that omits lines that may contain a password."""

    def store_string(self, string: str) -> None:
        line = string.encode(errors="replace")
        if not _SECRET.match(b" ".join(split_args(line) or [line])):
            super().store_string(string)


def open_history() -> History:
    """Open the history file, or fall back to memory if the home directory is not writable."""
    home = state_home()
    if home is not None:
        path = home / HISTORY_NAME
        try:
            home.mkdir(parents=True, exist_ok=True, mode=0o700)
            path.touch(mode=0o600)
        except OSError:
            return InMemoryHistory()
        return _CommandHistory(str(path))
    return InMemoryHistory()


class CommandCompleter(Completer):
    """Completes command names at the start of a line, and shows their syntax."""

    def __init__(self, docs: Mapping[str, CommandDoc]) -> None:
        self._docs = docs

    def get_completions(self, document: Document, complete_event: CompleteEvent) -> Iterable[Completion]:
        typed = document.text_before_cursor.lstrip()
        for name, doc in self._docs.items():
            if name.startswith(typed.upper()):
                shown = name.lower() if typed.islower() else name
                yield Completion(shown, start_position=-len(typed), display=name, display_meta=doc.syntax)


def hint(docs: Mapping[str, CommandDoc], line: str) -> str:
    """Return the syntax that may follow `line`, or "" for an unknown command."""
    words = line.upper().split()
    for length in (2, 1):
        doc = docs.get(" ".join(words[:length]))
        if doc is not None and len(words) >= length:
            typed = len(split_args(line.encode()) or words) - length
            rest = doc.remaining(typed)
            return rest if line[-1].isspace() or not rest else f" {rest}"
    return ""


def _bindings() -> KeyBindings:
    """Make Ctrl-C clear the line, or exit if it is empty."""
    bindings = KeyBindings()

    @bindings.add("c-c")
    def _(event: KeyPressEvent) -> None:
        if event.current_buffer.text:
            event.current_buffer.reset()
        else:
            event.app.exit(exception=EOFError())

    return bindings


class LineEditor:
    """Reads lines from the terminal."""

    def __init__(self, docs: Mapping[str, CommandDoc], history: History) -> None:
        self._docs = docs
        self._session: PromptSession[str] = PromptSession(
            history=history,
            completer=CommandCompleter(docs),
            complete_while_typing=False,
            key_bindings=_bindings(),
            input_processors=[AfterInput(self._hint, style="fg:ansibrightblack")],
        )

    def _hint(self) -> str:
        document = self._session.default_buffer.document
        # Hide the hint once the line is submitted, or it would look like typed text.
        return "" if get_app().is_done or not document.is_cursor_at_the_end else hint(self._docs, document.text)

    def read(self, prompt: str) -> str:
        """Read a line, or raise EOFError if the user exits."""
        return self._session.prompt(prompt)
