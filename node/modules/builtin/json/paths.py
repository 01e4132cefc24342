"""JSONPath and legacy paths. Those that only name members and indexes are resolved here, and the others in `query`."""

import re
from collections.abc import Callable
from typing import Any, Final

from pyredis_cluster.node.modules.api import CommandError

from .document import ABSENT, Document, Match
from .limits import PATH_BYTES_MAX, Budget
from .values import CONTAINERS

_STEP: Final = r"\.([A-Za-z_][A-Za-z0-9_-]*+)|\[(0|-?[1-9][0-9]{0,9})\]"
_CACHE_ENTRIES_MAX: Final = 1024
_CACHED_BYTES_MAX: Final = 128

Steps = tuple[str | int, ...]
Search = Callable[[Match, Budget], list[Match]]


class Path:
    """A parsed path.

    Attributes:
        is_legacy: Whether it lacks the leading `$`. Commands then reply with one result instead of an array.
        steps: The names and indexes of a static path, which has at most one match. Otherwise None.
    """

    __slots__ = ("_search", "is_legacy", "steps", "text")

    def __init__(self, data: bytes) -> None:
        if len(data) > PATH_BYTES_MAX:
            raise CommandError(f"the path is longer than {PATH_BYTES_MAX} bytes")
        try:
            text = self.text = data.decode()
        except UnicodeError:
            raise CommandError("invalid path: it is not valid UTF-8") from None
        self.is_legacy = not text.startswith("$") or text[1:2] not in ".[ \t\r\n"
        if self.is_legacy:
            text = "$" if text == "." else "$" + text if text.startswith((".", "[")) else "$." + text
        self.steps: Steps | None
        self._search: Search
        if re.fullmatch(rf"\$(?:{_STEP})*", text):
            self.steps = tuple(name or int(index) for name, index in re.findall(_STEP, text))
        else:
            from .query import compile_query

            self.steps, self._search = compile_query(text)

    def find(self, document: Document, budget: Budget) -> list[Match]:
        """Return the matches in the order of RFC 9535."""
        if self.steps is None:
            return self._search(Match(document.holder, 0, document.holder[0], 0), budget)
        return _follow(document, self.steps)

    def read_static(self, document: Document) -> list[Any]:
        """Return the value at a static path, if there is one. This is faster than `find`."""
        value = document.holder[0]
        try:
            for key in self.steps or ():
                if type(value) not in CONTAINERS:
                    return []
                value = value[key]
        except LookupError, TypeError:
            return []
        return [value]

    def find_vacancy(self, document: Document) -> list[Match]:
        """For a path without matches, return the new member that it names, if that member's object exists.

        Raises:
            CommandError: If the path is not static, or ends in an index beyond its array.
        """
        if self.steps is None:
            raise CommandError("wrong static path")
        key = self.steps[-1]
        for parent in _follow(document, self.steps[:-1]):
            if type(parent.value) is dict and type(key) is str:
                return [Match(parent.value, key, ABSENT, len(self.steps))]
            if type(parent.value) is list and type(key) is int:
                raise CommandError("index out of bounds")
        return []

    def missing_error(self, detail: str = "") -> CommandError:
        """Return the error for a path that must have a match."""
        return CommandError(f"Path '{self.text}' does not exist{detail}")


def _follow(document: Document, steps: Steps) -> list[Match]:
    parent: Any = document.holder
    key: str | int = 0
    value = parent[0]
    for key in steps:
        parent = value
        if isinstance(key, str):
            if type(parent) is not dict or key not in parent:
                return []
        elif type(parent) is list and -len(parent) <= key < len(parent):
            key %= len(parent)
        else:
            return []
        value = parent[key]
    return [Match(parent, key, value, len(steps))]


class _PathCache(dict[bytes, Path]):
    def __missing__(self, data: bytes) -> Path:
        path = Path(data)
        if len(data) <= _CACHED_BYTES_MAX:
            if len(self) >= _CACHE_ENTRIES_MAX:
                self.clear()
            self[data] = path
        return path


parse_path: Final = _PathCache().__getitem__
"""Return the `Path` for an argument, or raise CommandError."""
