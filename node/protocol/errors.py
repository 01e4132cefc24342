"""Command errors. Each encodes its own error reply, with Redis's wording."""

TEMPORARY_CODES = frozenset({"MOVED", "ASK", "TRYAGAIN", "CLUSTERDOWN", "LOADING", "MASTERDOWN", "READONLY"})
"""Clients and gateways take these errors as proof that a command has not run, and send it again."""

# Replay sees only encoded replies, so it recognizes these two errors by how they start.
_INTERNAL = "internal error"
_MISSING_DEPENDENCY = "missing dependency"


def as_text(value: bytes) -> str:
    """Decode client bytes as UTF-8. Invalid bytes are restored when the text is sent in an error or a reply."""
    return value.decode("utf-8", "surrogateescape")


class CommandError(Exception):
    """An error reply of the form `-CODE message`.

    Commands raise it and the dispatcher sends it. As in Redis, a failed command must have no effect, so raise it before
    changing anything.
    """

    code = "ERR"
    message = "unknown error"

    def __init__(self, message: str | None = None, code: str | None = None) -> None:
        if message is not None:
            self.message = message
        if code is not None:
            self.code = code
        super().__init__(f"{self.code} {self.message}")

    def encode(self) -> bytes:
        """Return the RESP error line, with line breaks replaced by spaces (Redis: afterErrorReply)."""
        text = f"{self.code} {self.message}".replace("\r", " ").replace("\n", " ")
        try:
            return b"-%b\r\n" % text.encode("utf-8", "surrogateescape")
        except UnicodeEncodeError:  # A module's message may have surrogates that do not stand for bytes.
            return b"-%b\r\n" % text.encode("utf-8", "backslashreplace")


class InternalError(CommandError):
    """A command raised an unexpected exception. Unlike after other errors, it may have run in part."""

    def __init__(self, detail: str = "") -> None:
        super().__init__(f"{_INTERNAL}{': ' if detail else ''}{detail}, see the server's log")


def is_internal_error(reply: bytes) -> bool:
    """Return whether a reply is an encoded `InternalError`."""
    return reply.startswith(f"-ERR {_INTERNAL}".encode())


class MissingDependencyError(CommandError):
    """This node cannot load a library that a command needs. A replica or an AOF load does not skip such a command."""

    def __init__(self, detail: str) -> None:
        super().__init__(f"{_MISSING_DEPENDENCY}: {detail}")


def is_missing_dependency(reply: bytes) -> bool:
    """Return whether a reply is an encoded `MissingDependencyError`."""
    return reply.startswith(f"-ERR {_MISSING_DEPENDENCY}".encode())


class WrongTypeError(CommandError):
    """The key holds a value of another type."""

    code = "WRONGTYPE"
    message = "Operation against a key holding the wrong kind of value"


class SyntaxError_(CommandError):
    """The arguments don't follow the command's syntax."""

    message = "syntax error"


class NotIntegerError(CommandError):
    """An argument or value is not a signed 64-bit integer."""

    message = "value is not an integer or out of range"


class NotFloatError(CommandError):
    """An argument or value is not a valid float. Infinity is valid; NaN is not."""

    message = "value is not a valid float"


class LoadingError(CommandError):
    """The command needs the whole dataset."""

    code = "LOADING"
    message = "Redis is loading the dataset in memory"


class NoSuchKeyError(CommandError):
    """The command needs the key to exist."""

    message = "no such key"


class OutOfRangeError(CommandError):
    """A list index or string offset is out of range."""

    message = "index out of range"


class RedirectError(CommandError):
    """A cluster routing error: MOVED, ASK, TRYAGAIN, CROSSSLOT or CLUSTERDOWN."""


DOWN = RedirectError("The cluster is down", "CLUSTERDOWN")
DOWN_READS_ONLY = RedirectError("The cluster is down and only accepts read commands", "CLUSTERDOWN")
SLOT_UNRELEASED = RedirectError("Hash slot not served", "CLUSTERDOWN")
"""This node has claimed the slot, but its previous owner has not released it. During a pause, commands wait instead."""

READONLY = CommandError("You can't write against a read only replica.", "READONLY")
BUSY_KEY = CommandError("Target key name already exists.", "BUSYKEY")
OOM = CommandError("command not allowed when used memory > 'maxmemory'.", "OOM")


def subcommand_error(args: list[bytes]) -> CommandError:
    """Return the error for a subcommand whose arguments match none of its forms."""
    name = as_text(args[1][:128])
    container = as_text(args[0].upper())
    return CommandError(f"unknown subcommand or wrong number of arguments for '{name}'. Try {container} HELP.")


class ProtocolError(Exception):
    """The client sent invalid RESP. It receives `-ERR Protocol error: ...` and is disconnected."""
