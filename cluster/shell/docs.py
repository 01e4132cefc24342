"""Parse COMMAND DOCS for the shell's completion, syntax hints and help, and COMMAND INFO to classify a command."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from ..errors import OperatorError
from .replies import NULL, Reply
from .session import Session

_INFO_FIELDS = ("name", "arity", "flags", "first", "last", "step", "categories", "tips", "key_specs", "subcommands")


@dataclass(frozen=True, slots=True)
class CommandDoc:
    """A command or subcommand. `name` is in upper case, such as "CONFIG GET"."""

    name: str
    summary: str
    since: str
    group: str
    arguments: tuple[SyntaxPart, ...]

    @property
    def syntax(self) -> str:
        return " ".join(part.text for part in self.arguments)

    def remaining(self, typed: int) -> str:
        """Return the syntax that follows `typed` arguments. Only arguments with a fixed position are dropped."""
        at = 0
        while at < min(typed, len(self.arguments)) and self.arguments[at].is_single:
            at += 1
        return " ".join(part.text for part in self.arguments[at:])


@dataclass(frozen=True, slots=True)
class SyntaxPart:
    """One argument. `is_single` means that it is exactly one word: required, not repeated and without a token."""

    text: str
    is_single: bool


@dataclass(frozen=True, slots=True)
class CommandInfo:
    """The flags and ACL categories of a command or subcommand, and whether it takes keys."""

    flags: frozenset[str] = frozenset()
    categories: frozenset[str] = frozenset()
    has_keys: bool = False


def read_command_info(session: Session, args: Sequence[bytes]) -> CommandInfo:
    """Look a command up in the server's table. The result is empty if it is unknown or the server refuses.

    Only the name is sent, because arguments could expose passwords to MONITOR and the slow log.
    """
    entries = [_name_info_fields(entry) for entry in session.run([b"COMMAND", b"INFO", args[0]]).items]
    if not entries:
        return CommandInfo()
    subcommands = {
        entry["name"].data.lower(): entry for entry in map(_name_info_fields, entries[0]["subcommands"].items)
    }
    entry = subcommands.get(b"|".join(args[:2]).lower(), entries[0])
    flags, categories = (frozenset(word.text for word in entry[name].items) for name in ("flags", "categories"))
    return CommandInfo(flags, categories, bool(entry["key_specs"].items))


def _name_info_fields(entry: Reply) -> dict[str, Reply]:
    return dict.fromkeys(_INFO_FIELDS, NULL) | dict(zip(_INFO_FIELDS, entry.items, strict=False))


def read_docs(session: Session) -> dict[str, CommandDoc]:
    """Return the server's commands by name, or an empty dict if it lacks COMMAND DOCS."""
    with suppress(OperatorError):
        session.connect()  # to find a node that is running
    reply = session.ask(session.address, [b"COMMAND", b"DOCS"])
    found: dict[str, CommandDoc] = {}
    for name, entry in _fields(reply).items():
        fields = _fields(entry)
        subcommands = _fields(fields.get("subcommands", NULL))
        if not subcommands:
            _add(found, name, fields)
        for subname, subentry in subcommands.items():
            _add(found, subname, _fields(subentry))
    return dict(sorted(found.items()))


def _add(found: dict[str, CommandDoc], name: str, fields: dict[str, Reply]) -> None:
    summary, since, group = (fields.get(key, NULL).text for key in ("summary", "since", "group"))
    shown = name.upper().replace("|", " ")
    arguments = tuple(_part(_fields(argument)) for argument in fields.get("arguments", NULL).items)
    found[shown] = CommandDoc(shown, summary, since, group, arguments)


def _fields(reply: Reply) -> dict[str, Reply]:
    """Convert a RESP3 map or a flat RESP2 array to a dict."""
    if reply.kind not in "%*" or len(reply.items) % 2:
        return {}
    return {key.text: value for key, value in zip(reply.items[::2], reply.items[1::2], strict=True)}


def _part(argument: dict[str, Reply]) -> SyntaxPart:
    flags = {flag.text for flag in argument.get("flags", NULL).items}
    kind = argument.get("type", NULL).text
    token = argument.get("token", NULL).text
    inner = [_part(_fields(item)).text for item in argument.get("arguments", NULL).items]
    if kind == "pure-token":
        text = token
    else:
        body = (" | " if kind == "oneof" else " ").join(inner)
        if kind == "oneof" and (token or "optional" not in flags):
            body = f"<{body}>"
        body = body or argument.get("display_text", argument.get("name", NULL)).text
        text = f"{token} {body}" if token else body
        if "multiple" in flags:
            text += f" [{text if 'multiple_token' in flags else body} ...]"
    is_single = not token and not flags & {"optional", "multiple"} and kind != "block"
    return SyntaxPart(f"[{text}]" if "optional" in flags else text, is_single)
