"""Reading the arguments of FT.* commands, and formatting numbers."""

from collections.abc import Sequence

from pyredis_cluster.node.modules.api import CommandError, decode_text, parse_float, parse_integer


def format_number(number: float) -> bytes:
    """Return the shortest exact form of a number, without a fraction if it is whole."""
    return repr(number).removesuffix(".0").encode()


def unsupported(feature: str) -> CommandError:
    """Return the error for a feature that Redis has and this module lacks."""
    return CommandError(f"{feature} is not supported")


class Arguments:
    """A reader of arguments, which is true while some are left. `option` parameters are names for error messages."""

    __slots__ = ("_args", "_position")

    def __init__(self, args: Sequence[bytes]) -> None:
        self._args = args
        self._position = 0

    def __bool__(self) -> bool:
        return self._position < len(self._args)

    def peek(self) -> str:
        """Return the next argument in upper case without taking it, or "" at the end."""
        return decode_text(self._args[self._position].upper()) if self._position < len(self._args) else ""

    def accept(self, keyword: str) -> bool:
        """Take the next argument if it is this keyword."""
        is_next = self.peek() == keyword
        self._position += is_next
        return is_next

    def take(self, option: str) -> bytes:
        if self._position == len(self._args):
            raise CommandError(f"Bad arguments for {option}: Expected an argument, but none provided")
        self._position += 1
        return self._args[self._position - 1]

    def take_keyword(self, option: str = "the command") -> str:
        """Take an argument, and return it in upper case."""
        return decode_text(self.take(option).upper())

    def take_choice(self, option: str, choices: Sequence[str]) -> str:
        if (word := self.take_keyword(option)) not in choices:
            raise CommandError(f"Bad arguments for {option}: `{word}` is not supported, expected {', '.join(choices)}")
        return word

    def take_integer(self, option: str, minimum: int = 0, maximum: int = 2**63 - 1) -> int:
        number = parse_integer(self.take(option), _conversion_message(option))
        if not minimum <= number <= maximum:
            raise _bounds_error(option)
        return number

    def take_float(self, option: str, minimum: float = 0, maximum: float = 1e38) -> float:
        number = parse_float(self.take(option), _conversion_message(option))
        if not minimum <= number <= maximum:
            raise _bounds_error(option)
        return number

    def take_counted(self, option: str) -> list[bytes]:
        """Take a count and that many arguments."""
        return [self.take(option) for _ in range(self.take_integer(option))]

    def take_limit(self) -> tuple[int, int]:
        """Take the offset and count of LIMIT."""
        offset, count = self.take_integer("LIMIT"), self.take_integer("LIMIT")
        if offset and not count:
            raise CommandError("The `offset` of the LIMIT must be 0 when `num` is 0")
        return offset, count

    def unknown_error(self) -> CommandError:
        """Return the error for the argument that was taken last."""
        return CommandError(f"Unknown argument `{decode_text(self._args[self._position - 1][:128])}`")


def _conversion_message(option: str) -> str:
    return f"Bad arguments for {option}: Could not convert argument to expected type"


def _bounds_error(option: str) -> CommandError:
    return CommandError(f"Bad arguments for {option}: Value is outside acceptable bounds")
