"""`Module`, which collects a module's definitions. They have no effect until a node loads it."""

import inspect
import re
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any, Final, NamedTuple

from ..config import kinds
from ..execution.command import WRITING_KEY_FLAGS, Command
from ..execution.syntax import format_syntax, parse_syntax
from ..storage.types.module import GROUP, ModuleType
from .context import Context
from .execution import in_place as run_in_place
from .execution import replicating_effects
from .fan_out import run_cluster_wide, run_long_read
from .observers import Database, Observer, ObserverType
from .replies import encode_text
from .services import ModuleHandler
from .shard_functions import ShardFunction
from .signature import Signature
from .values import Value

ListenerFunction = Callable[[Context, str, bytes], None]
MetadataCheck = Callable[[bytes, Mapping[bytes, bytes]], None]

_WORD: Final = r"[A-Za-z][\w-]*"
_NAME: Final = re.compile(_WORD, re.ASCII)
_DOTTED_NAME: Final = re.compile(rf"{_WORD}(\.[\w-]+)+", re.ASCII)
_COMMAND_NAME: Final = re.compile(rf"_?{_WORD}(\.[\w-]+)*( {_WORD})?", re.ASCII)


class Directive[T: (bool, int, str)]:
    """A module's configuration directive.

    Attributes:
        value: Its current value on this node.
    """

    def __init__(self, definition: kinds.Directive) -> None:
        self._definition = definition
        self.value: T = definition.default


class Listener(NamedTuple):
    """A function that is called for some keyspace events, or for all if `events` is empty."""

    function: ListenerFunction
    events: frozenset[bytes]
    pattern: bytes


class Module:
    """The commands, value types, directives and listeners of one module.

    A node loads the instance that a Python module has in its global variable `module`.

    Args:
        name: The name in MODULE LIST.
        version: The version in MODULE LIST. `pyredis-cluster check` reports nodes on which it differs.
        check_metadata: Receives the name of each new entry, also from a file or another node, and the module's
            metadata with it. Any exception rejects the entry, and so stops a load.
        requires: The top-level packages that it imports on first use. A primary rejects the module's writes while one
            of its replicas lacks any of them.
    """

    def __init__(
        self,
        name: str,
        version: int = 1,
        *,
        check_metadata: MetadataCheck | None = None,
        requires: tuple[str, ...] = (),
    ) -> None:
        _check_name(name, _NAME, "module", "a word such as 'counters'")
        self.name = name
        self.version = version
        self.requires = requires
        self._commands: list[Command] = []
        self._replay_only_names: list[bytes] = []
        self._has_in_place_commands = False
        self._value_types: list[ModuleType] = []
        self._directives: list[Directive[Any]] = []
        self._listeners: list[Listener] = []
        self._check_metadata = check_metadata
        self._observer_types: list[ObserverType[Any]] = []
        self._shard_functions: dict[str, ShardFunction[Any, Any]] = {}

    def install_value_types(self) -> None:
        """Make the value types known to this process, or raise ValueError if a name is taken. For internal use."""
        for value_type in self._value_types:
            value_type.install()

    def command[F: Callable[..., Any]](
        self,
        name: str,
        *,
        write: bool = False,
        allow_oom: bool = False,
        fast: bool = False,
        admin: bool = False,
        category: str | None = None,
        in_place: bool = False,
        events: Iterable[str] = (),
        precheck: Callable[[list[bytes]], None] | None = None,
        syntax: str | None = None,
        replay_only: bool = False,
    ) -> Callable[[F], F]:
        """Register the decorated function as a command.

        Its signature defines the arguments, and its docstring is the summary in COMMAND DOCS. A line of the docstring
        that starts with `Complexity:` is reported as such. An `async` function is a cluster-wide command, which has no
        keys and can await `Context.fan_out` and `Context.update_metadata`. With `in_place`, it is instead a read that
        can await `Context.pause`, and must copy what it needs from its keys before that.

        Args:
            name: A name such as "counter.add", or "counter.debug help" for a subcommand.
            write: Whether it may write although it has no `WritableKey`.
            allow_oom: Whether a write may run above `maxmemory`, because it only frees memory.
            fast: Whether it is in the ACL category `@fast` rather than `@slow`.
            admin: Whether it is in `@admin` and `@dangerous`.
            category: Its own ACL category. The default is the module's name in lower case.
            in_place: Work on the stored values instead of copies, and replicate the command instead of the values. The
                function must then depend only on its arguments and its keys' values, call `WritableKey.set` after a
                change, and raise `CommandError` only before one. It cannot call other commands.
            events: The keyspace events that it passes to `Context.mark_modified`, other than names of commands.
            precheck: Receives the whole request before it is parsed, and may raise a more specific `CommandError` than
                the parser would.
            syntax: The arguments for COMMAND DOCS, such as "key <ON | OFF> [COUNT count]", if the function parses
                them itself.
            replay_only: Whether it exists only in an AOF or a primary's stream, as a form that another server logs.

        Raises:
            TypeError: If the signature does not describe a command.
            ValueError: If a name is invalid.
        """
        _check_name(name, _COMMAND_NAME, "command", "a name such as 'counter.add'")
        if replay_only and " " in name:
            raise ValueError(f"Invalid command name {name!r}: a subcommand cannot be replay-only")
        category = _check_name(category or self.name, _NAME, "category", "a word").lower()
        full_name = name.lower().replace(" ", "|")

        def register(function: F) -> F:
            # The dot tells a replica that an unknown command is a module's. No replica lacks a built-in module.
            if in_place and not function.__module__.startswith(f"{__package__}.builtin."):
                _check_name(name.partition(" ")[0], _DOTTED_NAME, "in-place command", "a name with a dot")
            try:
                signature = Signature(function, full_name, is_in_place=in_place, precheck=precheck)
                key_flags = {flag for spec in signature.key_specs for flag in spec.flags.split()}
                is_write = write or not key_flags.isdisjoint(WRITING_KEY_FLAGS)
                handler = _create_handler(function, signature, in_place=in_place, is_write=is_write)
            except TypeError as error:
                raise TypeError(f"Invalid command {name!r}: {error}") from None
            flags = {"write": is_write, "readonly": not is_write, "denyoom": is_write and not allow_oom}
            flags |= {"fast": fast, "admin": admin, "module": True}
            arguments = signature.arguments if syntax is None else parse_syntax(syntax, 0)
            is_cluster_wide = inspect.iscoroutinefunction(function) and not in_place
            handler.__doc__ = f"{format_syntax(name.upper(), arguments)}\n\n{function.__doc__ or ''}"
            self._has_in_place_commands |= in_place
            if replay_only:
                self._replay_only_names.append(full_name.encode())
            self._commands.append(
                Command(
                    name=full_name,
                    function=handler,
                    arity=signature.arity,
                    flags=frozenset(flag for flag, is_set in flags.items() if is_set),
                    key_specs=signature.key_specs,
                    categories=(category,),
                    since="",
                    group=GROUP,
                    event=full_name.replace("|", "-").encode(),
                    other_events=tuple(map(encode_text, events)),
                    module=self.name,
                    get_component=lambda services: services,
                    arguments=arguments,
                    calls_commands=signature.takes_context and not (in_place or is_cluster_wide),
                    is_cluster_wide=is_cluster_wide,
                )
            )
            return function

        return register

    def value_type[V: Value](
        self, name: str, *, encoding: int = 0, foreign_encoding: int | None = None
    ) -> Callable[[type[V]], type[V]]:
        """Register the decorated `Value` subclass as a value type.

        Args:
            name: The reply to TYPE, and the ID in RDB files: up to nine letters, digits, `-` or `_`.
            encoding: The format version in RDB files, from 0 to 1023. Data with another version is rejected.
            foreign_encoding: The version of a type of Redis with this name, whose data `Value.from_foreign` converts.

        Raises:
            TypeError: If the class is not a complete `Value`.
            ValueError: If the name or the version is invalid.
        """

        def register(cls: type[V]) -> type[V]:
            if not issubclass(cls, Value) or inspect.isabstract(cls):
                raise TypeError(f"{cls.__name__} must subclass Value, and define to_bytes and from_bytes")
            cls._type = ModuleType(name, encoding, cls, foreign_encoding)
            self._value_types.append(cls._type)
            return cls

        return register

    def directive[T: (bool, int, str)](
        self, name: str, default: T, *, minimum: int = 0, maximum: int = kinds.LONG_MAX
    ) -> Directive[T]:
        """Add a directive for redis.conf, the command line and CONFIG SET.

        Args:
            name: A name with a dot, such as "counters.limit".
            default: A bool, int or str, which also determines the directive's type.
            minimum: The smallest value of an int.
            maximum: The largest value of an int.

        Raises:
            TypeError: If the default has another type.
            ValueError: If the name is invalid.
        """
        name = _check_name(name, _DOTTED_NAME, "directive", "a name with a dot, such as 'counters.limit'").lower()
        definition: kinds.Directive
        if isinstance(default, bool):
            definition = kinds.Bool(name, default)
        elif isinstance(default, int):
            definition = kinds.Int(name, default, minimum, maximum)
        elif isinstance(default, str):
            definition = kinds.String(name, default, nullable=False)
        else:
            raise TypeError(f"Invalid default {default!r} for {name}: expected a bool, int or str")
        directive: Directive[T] = Directive(definition)
        self._directives.append(directive)
        return directive

    def listener(self, *events: str, match: str = "*") -> Callable[[ListenerFunction], ListenerFunction]:
        """Call the decorated function with a `Context`, an event and a key name after a key has changed.

        It runs on the primary, after the command or transaction that made the change, and with all permissions. Its
        writes are replicated and trigger no listeners.

        Args:
            events: Keyspace events, such as "set", "del" or "expired". The default is all.
            match: A glob-style pattern for the keys.

        Raises:
            ValueError: If an event is "new" or "keymiss", which listeners do not receive.
        """
        if not all(isinstance(event, str) for event in events):
            raise TypeError("Invalid events: expected strings. Write `@module.listener()` to receive all events.")
        if unsupported := {"new", "keymiss"}.intersection(events):
            raise ValueError(f"Invalid event {min(unsupported)!r}: expected the event of a change, such as 'set'")

        def register(function: ListenerFunction) -> ListenerFunction:
            if inspect.iscoroutinefunction(function):
                raise TypeError(f"Invalid listener {function.__name__}: listeners run atomically, so they cannot await")
            self._listeners.append(Listener(function, frozenset(map(encode_text, events)), encode_text(match)))
            return function

        return register

    def observer[S: Observer](self, factory: Callable[[Database], S], *, uses_metadata: bool = True) -> ObserverType[S]:
        """Register a factory of observers, and return the handle with which commands get them.

        A database has one while it has metadata of this module, or once a command has asked for it. When its keys are
        replaced, as by a flush, SWAPDB or a full sync, the observer is closed and a new one takes its place.

        Args:
            uses_metadata: If false, an observer is created only when a command asks for it, and ignores the metadata.
        """
        self._observer_types.append(kind := ObserverType(self.name, factory, uses_metadata))
        return kind

    def shard_function[A, R](
        self, *, write: bool = False, repeatable: bool = True
    ) -> Callable[[Callable[[Context, A], R]], ShardFunction[A, R]]:
        """Register the decorated function for `Context.fan_out`.

        It runs atomically on a shard, as the command's caller, and must answer only for `Context.slots`.

        Args:
            write: Whether it may call commands that write.
            repeatable: Whether it may be called again if its answer is lost, or if the command starts again.

        Raises:
            ValueError: If the module has another shard function with the same name.
        """

        def register(function: Callable[[Context, A], R]) -> ShardFunction[A, R]:
            if (name := function.__name__) in self._shard_functions:
                raise ValueError(f"The shard function {name} exists already")
            self._shard_functions[name] = ShardFunction(name, function, write, repeatable)
            return self._shard_functions[name]

        return register


def _create_handler(
    function: Callable[..., Any], signature: Signature, *, in_place: bool, is_write: bool
) -> ModuleHandler:
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise TypeError("commands cannot yield")
    if not inspect.iscoroutinefunction(function):
        return (run_in_place if in_place else replicating_effects)(signature)
    if in_place and is_write:
        raise TypeError("an in-place write cannot await")
    if in_place != bool(signature.key_specs) or not signature.takes_context:
        raise TypeError("a command that can await takes a Context, and either is in-place or has no keys")
    run = run_long_read if in_place else run_cluster_wide
    return lambda services, client, args: run(services, client, args, partial(signature.convert_and_call, client, args))


def _check_name(name: str, pattern: re.Pattern[str], noun: str, expected: str) -> str:
    if not isinstance(name, str) or not pattern.fullmatch(name):
        raise ValueError(f"Invalid {noun} name {name!r}: expected {expected}")
    return name
