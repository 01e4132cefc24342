"""Derive a command's arity, key positions, documentation and argument parser from a function's signature."""

import inspect
import math
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Literal, NamedTuple, TypeVar, Union, get_args, get_origin, get_type_hints

from ..execution.client import Client
from ..execution.command import KeySpec
from ..execution.syntax import Argument
from ..protocol.arguments.numbers import parse_float, parse_integer
from ..protocol.errors import CommandError, SyntaxError_, as_text
from .context import Context
from .services import Services
from .values import InPlaceKey, InPlaceWritableKey, Key, Value, WritableKey

T = TypeVar("T")  # A `type` statement would hide the `Annotated` in `Counted` from `get_origin`.

_COUNTED: Final = "counted"
Counted = Annotated[list[T], _COUNTED]
"""A list that is preceded by its length, as in `numkeys key [key ...]`."""

_REQUIRED: Final = inspect.Parameter.empty
_SCALARS: Final[dict[Any, tuple[str, Callable[[bytes], Any]]]] = {
    bytes: ("string", bytes),
    str: ("string", as_text),
    int: ("integer", parse_integer),
    float: ("double", parse_float),
}
"""The type in COMMAND DOCS and the parser of each annotation."""

_KEY_FLAGS: Final[dict[Any, str]] = {Key: "RO access", WritableKey: "RW access update"}
_IN_PLACE: Final[dict[Any, Any]] = {Key: InPlaceKey, WritableKey: InPlaceWritableKey}


class _Word(NamedTuple):
    """One argument on the wire. `parse` takes the argument or, for a key, the client and the argument."""

    kind: str
    parse: Callable[..., Any]
    key_flags: str = ""
    choices: tuple[str, ...] = ()

    def read(self, client: Client, arg: bytes) -> Any:
        return self.parse(client, arg) if self.key_flags else self.parse(arg)


class _Parameter(NamedTuple):
    """A parameter of the function.

    Attributes:
        words: The arguments of one value: none for a flag, and several for a tuple.
        token: The keyword that precedes a keyword-only parameter, or "".
    """

    name: str
    words: tuple[_Word, ...]
    default: Any = _REQUIRED
    token: str = ""
    is_list: bool = False
    is_counted: bool = False
    is_starred: bool = False

    @property
    def is_optional(self) -> bool:
        return self.default is not _REQUIRED

    @property
    def has_keys(self) -> bool:
        return any(word.key_flags for word in self.words)

    @property
    def args_min(self) -> int:
        return 0 if self.is_optional else bool(self.token) + self.is_counted + len(self.words)

    def read(self, client: Client, args: Sequence[bytes]) -> Any:
        """Convert the parameter's arguments, without a keyword or a count."""
        words, width = self.words, len(self.words)
        if width == 1:
            values = [words[0].read(client, arg) for arg in args]
        else:
            flat = [words[at % width].read(client, arg) for at, arg in enumerate(args)]
            values = [tuple(flat[at : at + width]) for at in range(0, len(flat), width)]
        return values if self.is_list else values[0]


class Signature:
    """The syntax of a module's command.

    Args:
        name: The command's name, or "container|subcommand".
        is_in_place: Whether its keys give access to the stored values.
        precheck: Called with each request before it is parsed.

    Raises:
        TypeError: If the function's signature does not describe a command.
    """

    def __init__(
        self,
        function: Callable[..., Any],
        name: str,
        *,
        is_in_place: bool,
        precheck: Callable[[list[bytes]], None] | None = None,
    ) -> None:
        self._function = function
        self._precheck = precheck
        self._first = name.count("|") + 1
        hints = get_type_hints(function, include_extras=True)
        declared = [*inspect.signature(function).parameters.values()]
        self.takes_context = bool(declared) and hints.get(declared[0].name) is Context
        parameters = [
            _read_parameter(each, hints.get(each.name), is_in_place) for each in declared[self.takes_context :]
        ]
        self._positional = [each for each in parameters if not each.token]
        self._options = [each for each in parameters if each.token]
        self._by_keyword = {word.encode(): each for each in self._options for word in _keywords(each)}
        self._check_ambiguity()
        self.key_specs = self._find_keys()
        self._args_min = abs(self.arity)
        self._unconverted_max = 0 if precheck else self._count_unconverted()
        self._read_key: Callable[..., Any] = self._positional[0].words[0].parse if self._unconverted_max else Key

    def _check_ambiguity(self) -> None:
        lists = [each for each in self._positional if each.is_list]
        if len(lists) > 1 or (lists and lists[0] is not self._positional[-1] and self._positional[-1].is_optional):
            raise TypeError("a list can be followed only by required, single arguments")
        if lists and self._options and not lists[0].is_counted and lists[0] is not self._positional[-1]:
            raise TypeError("in a command with options, a list must be the last positional parameter")
        if any(each.has_keys for each in self._options):
            raise TypeError("a key cannot be keyword-only")

    def _find_keys(self) -> tuple[KeySpec, ...]:
        specs: list[KeySpec] = []
        index: int | None = self._first
        for number, parameter in enumerate(self._positional):
            width = len(parameter.words)
            following = sum(each.args_min for each in self._positional[number + 1 :])
            for offset, word in enumerate(parameter.words):
                if not word.key_flags:
                    continue
                if index is None or (parameter.is_optional and not parameter.is_starred):
                    raise TypeError(f"the key {parameter.name!r} must not be optional or follow a list")
                if parameter.is_counted:
                    specs.append(KeySpec(word.key_flags, index, keynum=(0, 1 + offset, width)))
                elif not parameter.is_list:
                    specs.append(KeySpec(word.key_flags, index + offset))
                elif self._options:
                    raise TypeError(f"in a command with options, the list of keys {parameter.name!r} must be Counted")
                else:
                    specs.append(KeySpec(word.key_flags, index + offset, last=-1 - following, step=width))
            index = None if index is None or parameter.is_list or parameter.is_optional else index + width
        return tuple(specs)

    def _count_unconverted(self) -> float:
        """Return up to which length a request without options is a single key and `bytes` that are passed unchanged."""
        if self._first > 1 or not self._positional or not all(each.is_optional for each in self._options):
            return 0
        key, *others = self._positional
        if not key.has_keys or key.is_list or len(key.words) > 1:
            return 0
        for count, each in enumerate(others, 2):
            if each.words != (_Word(*_SCALARS[bytes]),) or (each.is_list and not each.is_starred):
                return count
        return math.inf if others and others[-1].is_starred else 2 + len(others)

    @property
    def arity(self) -> int:
        """The number of arguments including the name. A negative number is a minimum."""
        count = self._first + sum(each.args_min for each in (*self._positional, *self._options))
        return -count if self._options or any(each.is_list or each.is_optional for each in self._positional) else count

    # Documentation

    @property
    def arguments(self) -> tuple[Argument, ...]:
        """The argument tree for COMMAND DOCS."""
        return tuple(part for each in (*self._positional, *self._options) for part in _document(each))

    # Parsing

    def call(self, services: Services, client: Client, args: list[bytes]) -> Any:
        """Parse a request whose arity has been checked, and call the function. Raise CommandError if it is invalid."""
        client.module_calls += 1
        count = len(args)
        if count <= self._unconverted_max and (
            count == self._args_min or self._by_keyword.keys().isdisjoint(map(bytes.upper, args[self._args_min :]))
        ):
            if self.takes_context:
                return self._function(Context(services, client, args), self._read_key(client, args[1]), *args[2:])
            return self._function(self._read_key(client, args[1]), *args[2:])
        return self.convert_and_call(client, args, Context(services, client, args) if self.takes_context else None)

    def convert_and_call(self, client: Client, args: list[bytes], context: Context | None) -> Any:
        """Like `call`, without its shortcut, and with the context to pass if the function takes one."""
        if self._precheck is not None:
            self._precheck(args)
        values: list[Any] = [context] if self.takes_context else []
        options: dict[str, Any] = {}
        at = self._first
        for number, parameter in enumerate(self._positional):
            if self._options and (parameter.is_optional or (parameter.is_list and not parameter.is_counted)):
                args = self._take_options(client, args, at, options)
            start, at = self._locate(client, parameter, number, args, at)
            value = parameter.read(client, args[start:at]) if at > start else parameter.default
            values += value if parameter.is_starred else [value]
        args = self._take_options(client, args, at, options)
        if at < len(args):
            raise SyntaxError_ if self._options else _arity_error(client)
        if any(not each.is_optional and each.name not in options for each in self._options):
            raise SyntaxError_
        return self._function(*values, **options)

    def _locate(
        self, client: Client, parameter: _Parameter, number: int, args: list[bytes], at: int
    ) -> tuple[int, int]:
        """Return the range of a positional parameter's arguments. It is empty if the default applies."""
        width = len(parameter.words)
        if at == len(args) and parameter.is_optional:
            return at, at
        if parameter.is_counted and at < len(args):
            at, stop = at + 1, at + 1 + width * parse_integer(args[at])
        elif parameter.is_list:
            stop = len(args) - sum(each.args_min for each in self._positional[number + 1 :])
        else:
            stop = at + width
        if not at < stop <= len(args) or (stop - at) % width:
            raise _arity_error(client)
        return at, stop

    def _take_options(self, client: Client, args: list[bytes], at: int, options: dict[str, Any]) -> list[bytes]:
        """Parse the options in `args[at:]` into `options`, and return all other arguments."""
        others = args[:at]
        while at < len(args):
            option = self._by_keyword.get(args[at].upper())
            if option is None:
                others.append(args[at])
                at += 1
                continue
            start = at if _is_choice(option) else at + 1
            at = len(args) if option.is_list else start + len(option.words)
            if at > len(args) or (option.words and (at == start or (at - start) % len(option.words))):
                raise _arity_error(client)
            value = option.read(client, args[start:at]) if option.words else True
            if _is_choice(option) and options.get(option.name, value) != value:
                raise SyntaxError_
            options[option.name] = value
        return others


def _arity_error(client: Client) -> CommandError:
    assert client.command is not None
    return client.command.arity_error()


def _is_choice(option: _Parameter) -> bool:
    """Return whether an option is one of several keywords, such as `NX | XX`."""
    return len(option.words) == 1 and bool(option.words[0].choices) and not option.is_list


def _keywords(option: _Parameter) -> tuple[str, ...]:
    return option.words[0].choices if _is_choice(option) else (option.token,)


def _read_parameter(declared: inspect.Parameter, hint: Any, is_in_place: bool) -> _Parameter:
    name = declared.name
    if hint is None or declared.kind is declared.VAR_KEYWORD:
        raise TypeError(f"the parameter {name!r} needs a type annotation, and cannot be **{name}")
    token = name.rstrip("_").replace("_", "-").upper() if declared.kind is declared.KEYWORD_ONLY else ""
    hint = _without_none(hint)
    if hint is bool and token and declared.default is False:
        return _Parameter(name, (), False, token)
    is_starred = declared.kind is declared.VAR_POSITIONAL
    is_counted = get_origin(hint) is Annotated and _COUNTED in hint.__metadata__
    if is_counted and token:
        raise TypeError(f"the keyword-only parameter {name!r} cannot be Counted")
    hint = hint.__origin__ if is_counted else hint
    is_list = not is_starred and get_origin(hint) is list
    hint = get_args(hint)[0] if is_list else hint
    hints = get_args(hint) if get_origin(hint) is tuple else [hint]
    words = tuple(_read_word(name, each, is_in_place) for each in hints)
    default = () if is_starred else declared.default
    return _Parameter(name, words, default, token, is_list or is_starred, is_counted, is_starred)


def _without_none(hint: Any) -> Any:
    others = [each for each in get_args(hint) if each is not NoneType]
    return others[0] if get_origin(hint) in (Union, UnionType) and len(others) == 1 else hint


def _read_word(name: str, hint: Any, is_in_place: bool) -> _Word:
    origin, inner = get_origin(hint) or hint, get_args(hint)
    if origin is Annotated and callable(parse := hint.__metadata__[-1]):
        if (get_origin(hint.__origin__) or hint.__origin__) in _KEY_FLAGS:
            raise TypeError(f"the key {name!r} cannot have a parser")
        return _Word(_SCALARS.get(hint.__origin__, _SCALARS[bytes])[0], parse)
    if origin is Literal and all(isinstance(each, str) for each in inner):
        by_word = {each.upper().encode(): each for each in inner}
        return _Word("oneof", partial(_parse_choice, by_word), choices=tuple(each.upper() for each in inner))
    if origin in _KEY_FLAGS:
        if inner and not (isinstance(inner[0], type) and issubclass(inner[0], Value) and "_type" in vars(inner[0])):
            raise TypeError(f"the value type of the key {name!r} is not registered with Module.value_type")
        key_class = _IN_PLACE[origin] if is_in_place else origin
        return _Word("key", partial(key_class, inner[0]._type.box if inner else None), _KEY_FLAGS[origin])
    if hint in _SCALARS:
        return _Word(*_SCALARS[hint])
    raise TypeError(f"the parameter {name!r} has the unsupported type {hint!r}")


def _parse_choice(by_word: dict[bytes, str], arg: bytes) -> str:
    if (choice := by_word.get(arg.upper())) is None:
        raise SyntaxError_
    return choice


def _document(parameter: _Parameter) -> list[Argument]:
    name = parameter.name.rstrip("_").replace("_", "-")
    words = parameter.words
    if len(words) > 1:
        children = tuple(_document_word(f"{name}-{number}", word) for number, word in enumerate(words, 1))
        argument = Argument(name, "block", children=children)
    else:
        argument = _document_word(name, words[0]) if words else Argument(name, "pure-token")
    token = "" if _is_choice(parameter) else parameter.token
    argument = replace(argument, token=token, optional=parameter.is_optional, multiple=parameter.is_list)
    return [Argument("numkeys" if parameter.has_keys else "count", "integer")] * parameter.is_counted + [argument]


def _document_word(name: str, word: _Word) -> Argument:
    return Argument(
        name, word.kind, children=tuple(Argument(each.lower(), "pure-token", each) for each in word.choices)
    )
