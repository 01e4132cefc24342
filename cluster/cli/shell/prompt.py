"""The line that the user of `open` types into: history, completion of names, and the rest of the syntax in grey.

prompt_toolkit does the editing: the standard readline may be missing from a Python, and shows no hints.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping

from prompt_toolkit import PromptSession
from prompt_toolkit.application import get_app
from prompt_toolkit.completion import CompleteEvent, Completer, Completion
from prompt_toolkit.document import Document
from prompt_toolkit.history import FileHistory, History, InMemoryHistory
from prompt_toolkit.key_binding import KeyBindings, KeyPressEvent
from prompt_toolkit.layout.processors import AfterInput
from pyredis_cluster.node.resp.quoting import split_args

from ...local.registry import state_home
from .docs import CommandDoc

HISTORY_NAME = "history"
_SECRET = re.compile(
    r"\s*(AUTH|HELLO\s.*\sAUTH|MIGRATE\s.*\sAUTH2?|ACL\s+SETUSER|CONFIG\s+SET\s.*(pass|auth))\b", re.IGNORECASE
)


class _CommandHistory(FileHistory):
    """Lines that may hold a password are remembered for this session only."""

    def store_string(self, string: str) -> None:
        if not _SECRET.match(string):
            super().store_string(string)


def open_history() -> History:
    """open_history() -> the lines of earlier sessions; only this one's where the home directory can't be written."""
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
    """CommandCompleter(docs): command names at the beginning of a line, each with its syntax."""

    def __init__(self, docs: Mapping[str, CommandDoc]) -> None:
        self._docs = docs

    def get_completions(self, document: Document, complete_event: CompleteEvent) -> Iterable[Completion]:
        typed = document.text_before_cursor.lstrip()
        for name, doc in self._docs.items():
            if name.startswith(typed.upper()):
                shown = name.lower() if typed.islower() else name
                yield Completion(shown, start_position=-len(typed), display=name, display_meta=doc.syntax)


def hint(docs: Mapping[str, CommandDoc], line: str) -> str:
    """hint(docs, "set greeting ") -> "value [...]": what may still follow; "" for an unknown command."""
    words = line.upper().split()
    for length in (2, 1):
        doc = docs.get(" ".join(words[:length]))
        if doc is not None and len(words) >= length:
            typed = len(split_args(line.encode()) or words) - length
            rest = doc.remaining(typed)
            return rest if line[-1].isspace() or not rest else f" {rest}"
    return ""


def _bindings() -> KeyBindings:
    """Ctrl-C drops the line; on an empty one it leaves, as Ctrl-D does."""
    bindings = KeyBindings()

    @bindings.add("c-c")
    def _(event: KeyPressEvent) -> None:
        if event.current_buffer.text:
            event.current_buffer.reset()
        else:
            event.app.exit(exception=EOFError())

    return bindings


class LineEditor:
    """LineEditor(docs, history): reads lines from the terminal."""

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
        # Once the line is entered, the hint would stay on the screen as if it had been typed.
        return "" if get_app().is_done or not document.is_cursor_at_the_end else hint(self._docs, document.text)

    def read(self, prompt: str) -> str:
        """read("127.0.0.1:7000> ") -> a line. EOFError where the user leaves."""
        return self._session.prompt(prompt)
