"""Parsing of a command's syntax line into the argument tree of COMMAND DOCS.

`[x]` is optional, `<a | b>` is a choice, `WORD name` is an argument with a token, `WORD` alone is a pure token, and
`name [name ...]` is repeatable.
"""

import re
from dataclasses import dataclass, field, replace

_TOKENS = re.compile(r"\.\.\.|[][<>|]|[^][<>|\s]+")
_KEY_NAMES = re.compile(r"source|destination|[a-z]*key\d*|.*-key")
_INTEGER_NAMES = frozenset(
    [
        "count",
        "seconds",
        "milliseconds",
        "start",
        "stop",
        "end",
        "index",
        "numfields",
        "numkeys",
        "cursor",
        "offset",
        "db",
        "rank",
        "num-matches",
        "len",
        "maxlen",
        "timeout-ms",
        "decrement",
        "increment",
        "limit",
        "numreplicas",
        "port",
        "samples",
        "frequency",
        "ttl",
        "client-id",
        "protover",
        "position",
        "bit",
        "destination-db",
        "index1",
        "index2",
        "min-match-len",
        "cursor-count",
        "element-count",
        "length",
        "slot",
    ]
)
_DOUBLE_NAMES = frozenset(["timeout", "score", "weight", "longitude", "latitude", "radius", "width", "height"])


@dataclass(frozen=True)
class Argument:
    """A node of the tree. `kind` is Redis's argument type, such as string, key, pure-token, oneof or block."""

    name: str
    kind: str = "string"
    token: str = ""
    optional: bool = False
    multiple: bool = False
    multiple_token: bool = False
    children: tuple[Argument, ...] = field(default=())


def parse_syntax(syntax: str, words: int) -> tuple[Argument, ...]:
    """Parse a line such as "GET key -> bulk", in which the command name has `words` words."""
    text = syntax.split(" -> ", 1)[0]
    return _Parser(_TOKENS.findall(text)[words:]).sequence(())


def format_syntax(name: str, arguments: tuple[Argument, ...]) -> str:
    """Return the syntax line of a command, without a reply. This reverses `parse_syntax`."""
    return " ".join([name, *map(_format, arguments)])


def _format(argument: Argument) -> str:
    if argument.kind == "oneof":
        text = " | ".join(map(_format, argument.children))
        text = text if argument.optional and not (argument.token or argument.multiple) else f"<{text}>"
    else:
        text = "" if argument.kind == "pure-token" else " ".join(map(_format, argument.children)) or argument.name
    text = f"{argument.token} {text} [{text} ...]" if argument.multiple else f"{argument.token} {text}"
    return f"[{text.strip()}]" if argument.optional else text.strip()


def _kind(name: str) -> str:
    if _KEY_NAMES.fullmatch(name):
        return "key"
    if name == "pattern":
        return "pattern"
    if name.startswith("unix-time"):
        return "unix-time"
    if name in _DOUBLE_NAMES:
        return "double"
    return "integer" if name in _INTEGER_NAMES else "string"


def _is_token(word: str) -> bool:
    return any(char.isalpha() for char in word) and word.upper() == word


class _Parser:
    """A recursive descent parser. Anything that does not fit the grammar becomes a simple argument."""

    def __init__(self, tokens: list[str]) -> None:
        self.tokens = tokens
        self.at = 0

    def peek(self) -> str:
        return self.tokens[self.at] if self.at < len(self.tokens) else ""

    def next(self) -> str:
        self.at += 1
        return self.tokens[self.at - 1]

    def sequence(self, ends: tuple[str, ...]) -> tuple[Argument, ...]:
        """Parse arguments until one of the tokens in `ends`, which is not consumed."""
        found: list[Argument] = []
        while self.peek() and self.peek() not in ends:
            word = self.next()
            if word == "[":
                self._optional(found)
            elif word == "<":
                found.append(self._choice(">"))
            elif _is_token(word):
                found.append(self._after_token(word, ends))
            else:
                found.append(Argument(word, _kind(word)))
        return tuple(found)

    def _after_token(self, token: str, ends: tuple[str, ...]) -> Argument:
        following = self.peek()
        if following == "<":
            self.next()
            return replace(self._choice(">"), token=token)
        if not following or following in ends or following in "[]|>" or following == "..." or _is_token(following):
            return Argument(token.lower(), "pure-token", token)
        self.next()
        return Argument(following, _kind(following), token)

    def _choice(self, close: str) -> Argument:
        alternatives = [_as_one(self.sequence(("|", close)))]
        while self.peek() == "|":
            self.next()
            alternatives.append(_as_one(self.sequence(("|", close))))
        if self.peek() == close:
            self.next()
        if len(alternatives) == 1:
            return alternatives[0]
        return Argument("-or-".join(one.name for one in alternatives), "oneof", children=tuple(alternatives))

    def _optional(self, before: list[Argument]) -> None:
        start = self.at
        inner = self.sequence(("|", "]", "..."))
        repeats = self.peek() == "..."
        if repeats:
            self.next()
        if self.peek() == "|":
            self.at = start
            before.append(replace(self._choice("]"), optional=True))
            return
        if self.peek() == "]":
            self.next()
        count = len(inner)
        if repeats and count and tuple(before[-count:]) == inner:
            # `field value [field value ...]` makes the preceding arguments repeatable.
            one = _as_one(inner)
            before[-count:] = [replace(one, multiple=True, multiple_token=bool(one.token))]
        elif count:
            one = _as_one(inner)
            before.append(replace(one, optional=True, multiple=repeats or one.multiple))


def _as_one(arguments: tuple[Argument, ...]) -> Argument:
    if len(arguments) == 1:
        return arguments[0]
    name = "-".join(argument.name for argument in arguments[:2]) or "arguments"
    return Argument(name, "block", children=arguments)
