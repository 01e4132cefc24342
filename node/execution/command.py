"""Command definitions and the command table.

A command is one function under node/commands/ with the `command` decorator. Dispatch, COMMAND, ACL, routing and the
documentation are all derived from that definition.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, fields
from functools import wraps
from operator import attrgetter
from types import MethodType
from typing import TYPE_CHECKING, Any

from pyredis_cluster.client.protocol.error_texts import UNKNOWN_COMMAND, UNKNOWN_SUBCOMMAND

from ..protocol.arguments.numbers import integer_or_none
from ..protocol.errors import CommandError, SyntaxError_
from ..storage.keyspace.slots import key_slot
from .histogram import UNTRACKED, bucket_of, new_histogram
from .syntax import Argument

if TYPE_CHECKING:
    from .client import Client

Function = Callable[["Client", list[bytes]], bytes]
"""A command handler. It takes the client and all arguments, and returns the encoded reply or raises `CommandError`."""

CHECK_WRITE = 1
CHECK_DENYOOM = 2
CHECK_NOT_LOADING = 4
CHECK_NOT_STALE = 8
CHECK_ANY = 16
CHECK_KEYS = 32
CHECK_STATUS = 64
CHECK_CHANNELS = 128
"""The bits of `Command.check_mask`, by which an admission check selects the commands that it applies to."""

DATABASE_POSITIONS = {"select": (1,), "swapdb": (1, 2), "move": (2,), "copy": ()}
"""The commands that can name a database, and where. COPY does so in an option."""

_UNFLAGGED_READS = frozenset({"cluster|getkeysinslot", "fcall", "function|dump", "function|list"})
"""The commands that can reveal keys or functions without having the flag `readonly`."""
_STATUS_COMMANDS = frozenset({
    "auth", "client|setinfo", "client|setname", "cluster|info", "cluster|myid", "cluster|nodes", "cluster|shards",
    "cluster|slots", "config|get", "config|set", "hello", "info", "ping", "role", "select",
})  # fmt: skip
"""The commands that connecting, monitoring and repairing a node need. They neither read nor write keys."""
_WITHOUT_DATA = frozenset({"asking", "cluster|gateway", "echo", "quit", "readonly", "readwrite", "time"})
"""Further commands whose replies show no data."""

WRITING_KEY_FLAGS = frozenset({"insert", "update", "delete"})
"""The flags of a key specification that require the ACL permission to write."""

_KEY_PAIR = [(True, 1, 0), (True, 2, 0)]
"""The key specifications of a command that starts with a source and a destination, such as LMOVE."""

NO_MULTI = frozenset({"exec", "discard", "multi", "watch", "quit", "reset"})
"""The commands that run immediately inside MULTI."""

FLAGS = (
    "write",
    "readonly",
    "denyoom",
    "module",
    "admin",
    "pubsub",
    "noscript",
    "blocking",
    "loading",
    "stale",
    "skip_monitor",
    "skip_slowlog",
    "asking",
    "fast",
    "no_auth",
    "may_replicate",
    "no_mandatory_keys",
    "no_async_loading",
    "no_multi",
    "movablekeys",
    "allow_busy",
)
"""The valid command flags, in the order of COMMAND INFO."""


@dataclass(frozen=True, slots=True)
class KeySpec:
    """The location of a command's keys, in the terms of Redis's key specifications.

    Attributes:
        flags: The kind of access, such as "RO access" or "RW update".
        index: The position at which the search begins, unless there is a `keyword`.
        keyword: A word after which the search begins, and the position from which to look for it.
        last: The last key, relative to the beginning. If negative, it counts from the last argument.
        keynum: For keys with an explicit count: the offsets of the count and of the first key, and the step.
    """

    flags: str
    index: int = 1
    keyword: tuple[bytes, int] | None = None
    last: int = 0
    step: int = 1
    limit: int = 0
    keynum: tuple[int, int, int] | None = None
    unknown: Callable[[Sequence[bytes]], Sequence[int]] | None = None
    """Finds keys that a specification cannot describe, such as SORT's STORE key."""
    flags_of: Callable[[Sequence[bytes]], str] | None = None
    """Returns the flags of a particular call, for specifications with "variable_flags"."""

    @property
    def is_range(self) -> bool:
        """Whether the keys are every `step`th argument from `index`."""
        return self.keyword is None and self.keynum is None and self.unknown is None

    def positions(self, args: Sequence[bytes]) -> Sequence[int]:
        """Return the indexes of the keys in `args`, which starts with the command name."""
        if self.unknown is not None:
            return self.unknown(args)
        begin = self.index
        count = len(args)
        if self.keyword is not None:
            word, start = self.keyword
            order = range(start, count) if start > 0 else range(count + start, 0, -1)
            begin = next((i for i in order if args[i].upper() == word), 0)
            if begin == 0:
                return range(0)
            begin += 1
        if begin >= count:
            return range(0)
        if self.keynum is not None:
            at, first, step = self.keynum
            if begin + at >= count or not args[begin + at].isdigit() or len(args[begin + at]) > 19:
                return range(0)
            number = int(args[begin + at])
            begin += first
            stop = begin + number * step
            return range(begin, stop, step) if number and stop - step < count else range(0)
        if self.last >= 0:
            last = begin + self.last
        elif self.limit > 1:
            last = begin + (count - begin) // self.limit + self.last
        else:
            last = count + self.last
        return range(begin, min(last, count - 1) + 1, self.step)


def key(flags: str, index: int = 1) -> tuple[KeySpec, ...]:
    """Return the specification of a single key."""
    return (KeySpec(flags, index),)


def keys(flags: str, first: int = 1, last: int = -1, step: int = 1) -> tuple[KeySpec, ...]:
    """Return the specification of the keys from `first` to `last`. A negative `last` counts from the end."""
    return (KeySpec(flags, first, last=last - first if last > 0 else last, step=step),)


def numkeys(flags: str, index: int = 1) -> tuple[KeySpec, ...]:
    """Return the specification of `numkeys key [key ...]`, with the count at `index`."""
    return (KeySpec(flags, index, keynum=(0, 1, 1)),)


KeyAccess = tuple[int, str]
"""A key's position in the arguments, and the flags of its specification."""

KeyFinder = Callable[[list[bytes]], list[int]]
"""Finds key positions that specifications cannot fully describe, such as MIGRATE's KEYS."""

EffectiveFlags = Callable[["Client", "Command", list[bytes]], "Command"]
"""Returns the command with the flags of one particular call. For example, EVAL has the flags of its script."""


@dataclass(slots=True, eq=False)
class Command:
    """A command or subcommand, with its statistics for INFO commandstats."""

    name: str
    """In the form `get` or `client|list`."""
    function: Callable[..., bytes]
    """The handler, which is a `Function` once the table is bound."""
    arity: int
    flags: frozenset[str]
    key_specs: tuple[KeySpec, ...]
    categories: tuple[str, ...]
    since: str
    group: str
    event: bytes = b""
    """The default keyspace event of its changes, or b"" if each change names its own."""
    other_events: tuple[bytes, ...] = ()
    """Further events of the same class that a module's command emits."""
    tips: tuple[str, ...] = ()
    find_keys: KeyFinder | None = None
    effective_flags: EffectiveFlags | None = None
    queue: Callable[..., bytes] | None = None
    """Replaces `Client.queue` inside MULTI."""
    parent: Command | None = None
    subcommands: dict[bytes, Command] = field(default_factory=dict)
    history: tuple[tuple[str, str], ...] = ()
    module: str = ""
    """The name of the module that defines it, if any."""
    arguments: tuple[Argument, ...] | None = None
    """The arguments for COMMAND DOCS, or None to derive them from the syntax line."""
    calls_commands: bool = False
    """Whether it is a module's command that can call others, and so use keys besides its arguments."""
    is_cluster_wide: bool = False
    """Whether it is a module's command that runs on all shards."""
    get_component: Callable[[Any], object] | None = None
    """Takes the server and returns the handler's parameter before `client`. See `CommandTable.bind`."""

    check_mask: int = 0
    is_write: bool = False
    may_write: bool = False
    """Whether it writes or may replicate something, as scripts do."""
    writes_keys: bool = False
    """Whether it may need the ACL permission to write a key. Unlike `is_write`, this includes EVAL."""
    reads_keys: bool = False
    """Whether a client with tracking may cache its reply."""
    reads_only_its_keys: bool = False
    """Whether its reply shows no data but that of its key arguments, and of the commands that it calls."""
    can_see_linked_keys: bool = False
    """Whether its reply can show what a write to a linked key has done, as for the compaction of a time series."""
    single_key: int = 0
    """The position of its key if it always has exactly one, otherwise 0."""
    key_first: int = 0
    """The position of its first key if its keys are a simple range, otherwise 0."""
    key_last: int = 0
    key_step: int = 0
    """As in `KeySpec`."""
    key_count: int = 0
    """The position of the key count if all its keys follow that count, otherwise 0."""
    args_min: int = 0
    args_max: int = 0
    """The bounds of the argument count, including the name."""

    calls: int = 0
    nanoseconds: int = 0
    rejected: int = 0
    failed: int = 0
    latencies: memoryview | None = None
    """The latency histogram. None before the first call, and `UNTRACKED` while latency-tracking is off."""

    def __post_init__(self) -> None:
        unknown = self.flags.difference(FLAGS)
        assert not unknown, f"{self.name}: unknown flags {unknown}"
        self.is_write = "write" in self.flags
        self.may_write = self.is_write or "may_replicate" in self.flags
        self.check_mask = (
            CHECK_ANY
            | (CHECK_WRITE if self.may_write else 0)
            | (CHECK_DENYOOM if "denyoom" in self.flags else 0)
            | (0 if "loading" in self.flags else CHECK_NOT_LOADING)
            | (0 if "stale" in self.flags else CHECK_NOT_STALE)
            | (CHECK_KEYS if self.key_specs or self.find_keys else 0)
            | (CHECK_CHANNELS if self.key_specs and "pubsub" in self.flags else 0)
            | (CHECK_STATUS if self.name in _STATUS_COMMANDS else 0)
        )
        if self.effective_flags is not None:
            self.check_mask |= CHECK_WRITE | CHECK_DENYOOM | CHECK_NOT_STALE
        key_flags = {word for spec in self.key_specs for word in spec.flags.split()}
        self.writes_keys = self.is_write or not key_flags.isdisjoint(WRITING_KEY_FLAGS)
        self.reads_keys = "readonly" in self.flags and self.group != "scripting"
        has_other_keys = self.calls_commands or self.is_cluster_wide or self.name in ("sort", "sort_ro")
        uses_no_keys = self.group == "transactions" or self.name in _WITHOUT_DATA or self.name.startswith("client|")
        # A write that changes nothing, such as LTRIM of a short list, may still fail watches and notify subscribers.
        self.reads_only_its_keys = uses_no_keys or (self.has_keys and not has_other_keys and not self.is_write)
        self.can_see_linked_keys = bool(self.module) or self.group in ("generic", "server")
        self.args_min = abs(self.arity)
        self.args_max = self.arity if self.arity > 0 else 1 << 32
        specs = self.key_specs
        if len(specs) == 1 and self.find_keys is None:
            spec = specs[0]
            if spec.is_range and spec.last == 0 and spec.index < self.args_min:
                self.single_key = spec.index
            if spec.is_range and spec.limit == 0:
                self.key_first, self.key_last, self.key_step = spec.index, spec.last, spec.step
            if spec.keyword is None and spec.keynum == (0, 1, 1):
                self.key_count = spec.index
        elif self.find_keys is None and [(spec.is_range, spec.index, spec.last) for spec in specs] == _KEY_PAIR:
            self.key_first = self.key_last = self.key_step = 1

    @property
    def changes_data(self) -> bool:
        """Whether it is a write, or PFCOUNT, which caches its result in the value."""
        return self.is_write or (self.may_write and self.reads_keys)

    @property
    def is_interruptible(self) -> bool:
        """Whether it only reads, so that it can stop at any point."""
        return (self.reads_keys and not self.may_write) or self.name.startswith("command|")

    @property
    def reveals_data(self) -> bool:
        """Whether it can show keys or functions without being a write."""
        return "readonly" in self.flags or self.name in _UNFLAGGED_READS

    @property
    def is_data_command(self) -> bool:
        """Whether it works on data, as opposed to the server, the cluster or the connection."""
        return self.is_write or self.group not in ("cluster", "connection", "server")

    @property
    def syntax(self) -> str:
        """The first line of the handler's docstring, such as `GET key -> bulk or null`."""
        return (self.function.__doc__ or "").strip().split("\n", 1)[0]

    @property
    def summary(self) -> str:
        """The docstring's paragraph after the syntax line."""
        lines = (self.function.__doc__ or "").strip().split("\n")[1:]
        text = [line.strip() for line in lines]
        start = next((i for i, line in enumerate(text) if line), len(text))
        stop = next(
            (i for i in range(start, len(text)) if not text[i] or text[i].startswith("Complexity:")),
            len(text),
        )
        return " ".join(text[start:stop])

    @property
    def complexity(self) -> str:
        """The text after `Complexity:` in the docstring."""
        _, _, text = (self.function.__doc__ or "").partition("Complexity:")
        return " ".join(text.split("\n\n", 1)[0].split())

    @property
    def latency_histogram(self) -> memoryview | None:
        """The latency histogram, or None if no calls have been tracked."""
        return None if self.latencies is UNTRACKED else self.latencies

    def track(self) -> memoryview:
        """Return the latency histogram, creating it if necessary."""
        if self.latencies is None:
            self.latencies = new_histogram()
        return self.latencies

    def count(self, nanoseconds: int) -> None:
        """Record a completed call."""
        self.nanoseconds += nanoseconds
        self.calls += 1
        self.track()[bucket_of(nanoseconds)] += 1

    def key_positions(self, args: list[bytes]) -> list[int]:
        """Return the indexes of all keys in `args`, in the order of the specifications."""
        if self.find_keys is not None:
            return self.find_keys(args)
        if 0 < self.single_key < len(args):
            return [self.single_key]
        return [position for spec in self.key_specs for position in spec.positions(args)]

    def common_slot(self, args: list[bytes]) -> int:
        """Return the hash slot of all keys, or -1 if there is none or more than one."""
        if 0 < self.single_key < len(args):
            return key_slot(args[self.single_key])
        slots = {key_slot(args[position]) for position in self.key_positions(args)}
        return slots.pop() if len(slots) == 1 else -1

    @property
    def has_keys(self) -> bool:
        """Whether it has key arguments. Shard channels do not count."""
        return any("not_key" not in spec.flags for spec in self.key_specs)

    def key_accesses(self, args: list[bytes]) -> list[KeyAccess]:
        """Return the position and the access flags of each key."""
        found = [
            (position, spec.flags if spec.flags_of is None else spec.flags_of(args))
            for spec in self.key_specs
            for position in spec.positions(args)
        ]
        if self.find_keys is None:
            return found
        known = dict(found)  # It lacks the key after a repeated keyword, such as a second STORE.
        return [(position, known.get(position, self.key_specs[-1].flags)) for position in self.find_keys(args)]

    def with_effective_flags(self, client: Client, args: list[bytes]) -> Command:
        """Return the command whose flags decide whether this call is admitted."""
        return self if self.effective_flags is None else self.effective_flags(client, self, args)

    def takes(self, count: int) -> bool:
        """Return whether the arity allows `count` arguments, including the name."""
        return self.args_min <= count <= self.args_max

    def named_databases(self, args: Sequence[bytes]) -> Iterator[tuple[int, int]]:
        """Yield each database that an argument names, and that argument's position. Invalid numbers are skipped."""
        positions: Sequence[int] = DATABASE_POSITIONS.get(self.name, ())
        if self.name == "copy":
            positions = [at + 1 for at in range(3, len(args) - 1) if args[at].lower() == b"db"]
        for position in positions:
            if (number := integer_or_none(args[position])) is not None:
                yield number, position

    def arity_error(self) -> CommandError:
        return CommandError(f"wrong number of arguments for '{self.name}' command")


registered: list[Command] = []


@dataclass(frozen=True)
class CommandDecorator[Handler: Callable[..., bytes]]:
    """Registers handlers of one type."""

    get_component: Callable[[Any], object] | None

    def __call__[Function: Callable[..., bytes]](
        self,
        name: str,
        *,
        arity: int,
        flags: str,
        keys: tuple[KeySpec, ...] = (),
        categories: str = "",
        since: str,
        group: str,
        event: str | None = None,
        tips: tuple[str, ...] = (),
        find_keys: KeyFinder | None = None,
        effective_flags: Callable[..., Command] | None = None,
        queue: Callable[..., bytes] | None = None,
    ) -> Callable[[Function], Function]:
        """Register the decorated function as a command.

        The function's docstring is the source of COMMAND DOCS: the syntax and reply on its first line, then a summary
        and a `Complexity:` line.

        Args:
            name: The lower-case name, or "container|subcommand".
            arity: The number of arguments including the name. A negative number is a minimum.
            flags: Space-separated names from `FLAGS`.
            keys: The key specifications; see `key`, `keys` and `numkeys`.
            categories: ACL categories in addition to those implied by the flags and the group.
            since: The Redis version that introduced the command.
            group: The group in COMMAND DOCS. A value type's group determines the ACL category and the event class.
            event: The keyspace event, if it differs from the name. Use "" if each change names its own.
            tips: Routing hints for clients, as in COMMAND INFO.
            find_keys: Finds keys that `keys` cannot describe.
            effective_flags: Determines the flags of a particular call, as for EVAL. It takes the component too.
            queue: Adds a call to a transaction, in place of `Client.queue`. It takes the component too.
        """

        def register(function: Function) -> Function:
            registered.append(
                Command(
                    name=name,
                    function=function,
                    arity=arity,
                    flags=frozenset(flags.split()),
                    key_specs=keys,
                    categories=tuple(categories.split()),
                    since=since,
                    group=group,
                    event=(name.replace("|", "-") if event is None else event).encode(),
                    tips=tips,
                    find_keys=find_keys,
                    effective_flags=effective_flags,
                    queue=queue,
                    get_component=self.get_component,
                )
            )
            return function

        return register


command: CommandDecorator[Function] = CommandDecorator(None)
"""Registers a handler that takes only `(client, args)`. For the others, see `commands.components`."""


def subcommands_of(command: Command) -> list[Command]:
    """Return the subcommands, sorted by name."""
    return [found for name, found in sorted(command.subcommands.items()) if name == name.lower()]


_get_fields = attrgetter(*(each.name for each in fields(Command)))
"""Copying all commands with `dataclasses.replace` instead would take half the time of creating a server."""


class CommandTable:
    """The commands of one server, by name. Each is stored under its lower-case and its upper-case name."""

    def __init__(self, definitions: Iterable[Command]) -> None:
        """Copy the definitions, so that each table has its own statistics and renames."""
        self.by_name: dict[bytes, Command] = {}
        self.original: dict[bytes, Command] = {}
        """All commands and subcommands by their original names, unaffected by `rename`."""
        self._by_original_name: dict[bytes, Command] = {}
        self.renamed: set[Command] = set()
        self.custom_modules: set[str] = set()
        self.encoded: dict[int, bytes] = {}
        """The cached reply of COMMAND by RESP version, which cluster clients request whenever they start."""
        self.categories: dict[str, frozenset[Command]] = {}
        """The cached commands of each ACL category."""
        self.add(definitions)

    def bind(self, server: object, module: str = "") -> None:
        """Give their components to the handlers of a module, or by default to the server's own."""
        for each in self.original.values():
            if each.module == module and each.get_component is not None:
                component = each.get_component(server)
                each.function = MethodType(each.function, component)
                if each.effective_flags is not None:
                    each.effective_flags = MethodType(each.effective_flags, component)
                if each.queue is not None:
                    each.queue = MethodType(each.queue, component)

    def is_custom(self, name: str) -> bool:
        """Return whether a command belongs to a module that is not built in."""
        found = self.original.get(name.encode())
        return found is not None and found.module in self.custom_modules

    def add(self, definitions: Iterable[Command]) -> None:
        """Add copies of commands whose names are unused."""
        added: dict[bytes, Command] = {}
        commands = [Command(*_get_fields(definition)) for definition in definitions]
        for found in commands:
            found.subcommands = {}
            if "|" not in found.name:
                self._add(added, found)
        for found in commands:
            container, _, sub = found.name.partition("|")
            if sub:
                parent = added.get(container.encode())
                if parent is None:
                    parent = _container(container, found)
                    self._add(added, parent)
                found.parent = parent
                self._add(parent.subcommands, found)
        self.encoded.clear()
        self.categories.clear()
        self.by_name.update(added)
        self._by_original_name.update(added)
        for name in sorted(filter(bytes.islower, added)):
            self.original.update({each.name.encode(): each for each in (added[name], *subcommands_of(added[name]))})

    def check_names(self, definitions: Sequence[Command]) -> None:
        """Raise ValueError if a name is taken or occurs twice, so that `add` would fail."""
        names = [each.name for each in definitions]
        for name in names:
            container, _, sub = name.partition("|")
            is_taken = self._get_for_replay(container.encode()) is not None
            if is_taken or names.count(name) > 1 or (sub and container in names):
                raise ValueError(f"the command {name} exists already")

    def remove(self, module: str) -> None:
        """Remove the commands of a module."""
        self.encoded.clear()
        self.categories.clear()
        for table in (self.by_name, self._by_original_name, self.original):
            for name in [name for name, each in table.items() if each.module == module]:
                del table[name]

    @staticmethod
    def _add(table: dict[bytes, Command], found: Command) -> None:
        name = found.name.rpartition("|")[2].encode()
        assert name not in table, f"{found.name} is defined twice"
        table[name] = table[name.upper()] = found

    def get(self, name: bytes) -> Command | None:
        """Return the command with this name in any letter case, or None."""
        return self.by_name.get(name) or self.by_name.get(name.lower())

    def find(self, args: list[bytes]) -> Command | None:
        """Return the command or subcommand that `args` names, or None."""
        return _find_subcommand(self.get(args[0]), args)

    def _get_for_replay(self, name: bytes) -> Command | None:
        # The fallback reads journals of Redis, which contain the names that clients used.
        return self._by_original_name.get(name) or self._by_original_name.get(name.lower()) or self.get(name)

    def find_for_replay(self, args: list[bytes]) -> Command | None:
        """Like `find`, but for journal entries, to which rename-command does not apply."""
        return _find_subcommand(self._get_for_replay(args[0]), args)

    def single_key_writes(self) -> frozenset[bytes]:
        """Return the journal's usual spellings of the write commands whose only key is their first argument."""
        return frozenset(
            name for name, each in self._by_original_name.items() if each.is_write and each.single_key == 1
        )

    def __iter__(self) -> Iterator[Command]:
        """Iterate over the top-level commands, sorted by name."""
        return (self.by_name[name] for name in sorted(self.by_name) if name == name.lower())

    def each(self) -> Iterator[Command]:
        """Iterate over all commands and subcommands, sorted by name."""
        for found in self:
            yield found
            yield from subcommands_of(found)

    def rename(self, name: bytes, new_name: bytes) -> None:
        """Rename a command, or remove it if `new_name` is empty (rename-command).

        Raises:
            KeyError: If there is no such command.
            ValueError: If the new name is taken.
        """
        found = self.by_name[name.lower()]
        if new_name and self.get(new_name) is not None:
            raise ValueError(new_name)
        del self.by_name[name.lower()], self.by_name[name.upper()]
        if new_name:
            self.by_name[new_name.lower()] = self.by_name[new_name.upper()] = found
            if found not in self.renamed:
                for each in (found, *subcommands_of(found)):
                    if each.may_write:
                        each.function = _under_original_name(each.function, found.name.upper().encode())
        self.renamed.add(found)
        self.encoded.clear()
        self.categories.clear()

    def resolve(self, args: list[bytes], *, for_replay: bool = False) -> Command:
        """Return the command or subcommand that `args` names. With `for_replay`, look it up as `find_for_replay` does.

        Raises:
            CommandError: If there is no such command.
        """
        found = self._get_for_replay(args[0]) if for_replay else self.get(args[0])
        if found is None:
            raise _unknown_command(args)
        if found.subcommands and len(args) > 1:
            sub = found.subcommands.get(args[1]) or found.subcommands.get(args[1].lower())
            if sub is None:
                name = args[1][:128].decode("utf-8", "backslashreplace")
                raise CommandError(f"{UNKNOWN_SUBCOMMAND} '{name}'. Try {found.name.upper()} HELP.")
            return sub
        return found


def _find_subcommand(found: Command | None, args: list[bytes]) -> Command | None:
    if found is None or not found.subcommands:
        return found
    return found.subcommands.get(args[1]) or found.subcommands.get(args[1].lower()) if len(args) > 1 else None


def _under_original_name(function: Callable[..., bytes], name: bytes) -> Function:
    """Wrap the handler of a renamed command so that the journal gets the name that every node knows."""

    @wraps(function)
    def run(*parameters: Any) -> bytes:
        *components, client, args = parameters
        keyspace, args = client.db.keyspace, [name, *args[1:]]
        dirty = keyspace.dirty
        reply = function(*components, client, args)
        if keyspace.dirty != dirty and client.propagated is None:
            client.propagate_as(args)
        return reply

    return run


def _unknown_command(args: list[bytes]) -> CommandError:
    shown = ""
    for arg in args[1:]:
        if len(shown) >= 128:
            break
        shown += f"'{arg[: 128 - len(shown)].decode('utf-8', 'backslashreplace')}' "
    name = args[0][:128].decode("utf-8", "backslashreplace")
    return CommandError(f"{UNKNOWN_COMMAND} '{name}'" + (f", with args beginning with: {shown}" if shown else ""))


def _container(name: str, sub: Command) -> Command:
    def run(client: Client, args: list[bytes]) -> bytes:
        raise SyntaxError_

    run.__doc__ = f"{name.upper()} subcommand\n\nA container for {sub.group} subcommands."
    return Command(
        name=name,
        function=run,
        arity=-2,
        flags=sub.flags & {"module"},
        key_specs=(),
        categories=(),
        since=sub.since,
        group=sub.group,
        module=sub.module,
    )
