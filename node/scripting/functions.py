"""Function libraries, which are part of the dataset and are called with FCALL (Redis: functions.c).

A library loads completely or not at all, and function names are unique across libraries. Only a library's source code
is persisted and replicated.

A *saved* library is one that a node has accepted before. It may still fail, since its code can depend on addresses, and
the limits on the machine. The data must load anyway, so the library is disabled: it has its source, but no functions.

A disabled library reserves no function names, so a client may reuse them. On a node where both libraries load, the
later one therefore disables the earlier one. `Functions.libraries` and snapshots keep the libraries in that order.
"""

import logging
import re
from collections import deque
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import Any

from pyredis_cluster.client.protocol.error_texts import ALREADY_EXISTS

from ..execution.context import NodeContext
from ..execution.secrets import mentions_password
from ..host.logging import user_data
from ..protocol.errors import CommandError, as_text
from ..protocol.quoting import split_args
from ..storage.codecs import rdb
from ..storage.codecs.errors import RdbFormatError
from ..storage.types.payload import seal, unseal
from .engine import FAILED, NO_MEMORY, CallResult, CompileError, ScriptError
from .flags import ScriptFlags, parse_flags
from .running import ScriptRunner
from .scripts import SHEBANG

log = logging.getLogger("pyredis")

ENGINE = b"LUA"
IMPORT_LIBRARY = b"pyredis_import"
"""This library marks an unfinished `pyredis-cluster import`, since libraries are saved and replicated with the data."""
CHECKPOINT_PREFIX = b"pyredis-import:"
"""The prefix of the keys in which an import keeps its progress."""
DELETED_NAMES_MAX = 1024
LOAD_TIMEOUT_NS = 500_000_000
SAVED_LOAD_TIMEOUT_NS = 10 * LOAD_TIMEOUT_NS
"""This machine may be slower than the one that accepted a saved library."""
FUNCTION_OVERHEAD_BYTES = 400
"""Roughly what Python needs for a registered function, apart from its name and description."""
QUOTED_MAX_CHARACTERS = 256
_NAME = re.compile(rb"[A-Za-z0-9_]+")
_BAD_NAME = "Library names can only contain letters, numbers, or underscores(_) and must be at least one character long"


@dataclass(slots=True)
class Function:
    """A function registered by a library."""

    name: bytes
    callback: Any
    description: bytes | None
    flags: ScriptFlags
    is_secret: bool
    """Whether its arguments may contain a password."""


@dataclass(slots=True)
class Library:
    """A loaded library. `code` is its full source, including the shebang."""

    name: bytes
    code: bytes
    functions: dict[bytes, Function] = field(default_factory=dict)
    is_adopted: bool = False
    """Whether a slot migration brought the library and no client has loaded it here since."""
    initial_bytes: int = 0
    """The memory that it retains on each load. The part inside Lua is measured only if a client loads it."""
    error: str = ""
    """Why the library is disabled, or "" if it is not."""


class Policy(Enum):
    """How FUNCTION RESTORE treats existing libraries."""

    FLUSH = b"flush"
    APPEND = b"append"
    REPLACE = b"replace"


class Functions:
    """The loaded libraries and their functions."""

    def __init__(self, context: NodeContext, runner: ScriptRunner) -> None:
        self._context = context
        self._runner = runner
        self.libraries: dict[bytes, Library] = {}
        self._functions: dict[bytes, Function] = {}
        self.deleted_names: deque[bytes] = deque(maxlen=DELETED_NAMES_MAX)
        """The libraries most recently deleted here, which `adopt` does not bring back."""

    def _update_import(self) -> None:
        """Suspend expiry and eviction while the marker library of `pyredis-cluster import` is loaded."""
        rule = self._context.expiry_rule
        rule.is_importing = IMPORT_LIBRARY in self.libraries and self._context.config.cluster_enabled
        rule.update()

    def __len__(self) -> int:
        return len(self._functions)

    def get(self, name: bytes) -> Function:
        """Look up a function, ignoring case. Raises CommandError if it does not exist."""
        function = self._functions.get(name) or self._functions.get(name.lower())
        if function is not None:
            return function
        if disabled := self.disabled:
            library = as_text(disabled[0].name[:QUOTED_MAX_CHARACTERS])
            raise CommandError(f"Function not found. The library '{library}' is disabled here: {disabled[0].error}")
        raise CommandError("Function not found")

    @property
    def disabled(self) -> list[Library]:
        """The saved libraries that failed to load."""
        return [library for library in self.libraries.values() if library.error]

    def load(self, code: bytes, *, replace: bool = False) -> bytes:
        """Load a client's library and return its name. On a CommandError, nothing has changed."""
        name = parse_shebang(code)[0]
        known = self.libraries.get(name)
        if known is not None and not replace and not (known.is_adopted and known.code == code):
            raise CommandError(f"Library '{as_text(name)}' {ALREADY_EXISTS}")
        self._link([self._build(code, is_saved=False)], replace=True)
        return name

    def load_saved(self, code: bytes) -> bytes:
        """Load or disable a library that a node has accepted before, in place of any of that name. Return the name.

        Raises:
            CommandError: If the shebang is invalid, which no node accepts.
        """
        name = parse_shebang(code)[0]
        if name in self.libraries:
            self.delete(name)
        try:
            library = self._build(code, is_saved=True)
            for earlier in _find_conflicts(self.libraries.values(), library):
                for function in earlier.functions:
                    del self._functions[function.lower()]
                self.libraries[earlier.name] = _displace(earlier, library)
            self._link([library], replace=True)
        except CommandError as error:
            self._link([_disable(code, error)], replace=True)
        return name

    def adopt(self, code: bytes) -> bool:
        """Load a library from the source of a slot migration, and return whether it was added.

        Clients change libraries on each primary in turn, and a migration can run in between. It must neither undo a
        deletion that has reached only this node, nor fail a FUNCTION LOAD that has reached only the source.
        The library never displaces another: if it is disabled, it becomes the earliest.
        """
        name = parse_shebang(code)[0]
        if name in self.libraries or name in self.deleted_names:
            return False
        try:
            self._link([self._build(code, is_saved=True)], replace=False)
        except CommandError as error:
            self.libraries = {name: _disable(code, error), **self.libraries}
            self._update_import()
        self.libraries[name].is_adopted = True
        return True

    def delete(self, name: bytes) -> None:
        """Delete a library. Raises CommandError if it does not exist."""
        library = self.libraries.pop(name, None)
        if library is None:
            raise CommandError("Library not found")
        self.deleted_names.append(name)
        for function in library.functions:
            del self._functions[function.lower()]
        self._update_import()

    def flush(self) -> None:
        """Delete all libraries and discard the interpreter."""
        self.deleted_names += self.libraries
        self.libraries, self._functions = {}, {}
        self._runner.reset()
        self._update_import()

    @property
    def codes(self) -> list[bytes]:
        """The source of each library, as stored in snapshots."""
        return [library.code for library in self.libraries.values()]

    def dump(self) -> bytes:
        """Return the payload of FUNCTION DUMP."""
        return encode_dump(self.codes)

    def restore_saved(self, codes: Sequence[bytes], policy: Policy) -> None:
        """Apply `load_saved` to the libraries of a snapshot or a payload. On a CommandError, nothing has changed."""
        names = {parse_shebang(code)[0] for code in codes}
        if policy is Policy.FLUSH:
            self.flush()
        for name in names & self.libraries.keys():  # A function may have moved from one library to another.
            self.delete(name)
        for code in codes:
            self.load_saved(code)

    def restore(self, codes: Sequence[bytes], policy: Policy, *, may_disable: bool) -> None:
        """Load the libraries of a client's FUNCTION DUMP payload. On a CommandError, nothing has changed.

        With `may_disable`, a library is disabled if it fails, or if a later one in the payload has one of its
        function names.
        """
        libraries: list[Library] = []
        for code in codes:
            try:
                library = self._build(code, is_saved=may_disable)
            except CommandError as error:
                if not may_disable:
                    raise
                library = _disable(code, error)
            for earlier in _find_conflicts(libraries, library) if may_disable else ():
                libraries[libraries.index(earlier)] = _displace(earlier, library)
            libraries.append(library)
        before = [*self.libraries.values()]
        if policy is Policy.FLUSH:
            self._check_additions([], libraries)
            self.libraries, self._functions = {}, {}
        self._link(libraries, replace=policy is not Policy.APPEND)
        self.deleted_names += [library.name for library in before if library.name not in self.libraries]

    def _build(self, code: bytes, *, is_saved: bool) -> Library:
        name, source = parse_shebang(code)
        library, names = Library(name, code), set[bytes]()
        engine = self._runner.engine
        copied_max_bytes, is_secret = engine.code_max_bytes, mentions_password(source)

        def register(name: bytes, callback: Any, description: bytes | bool, flags: bytes) -> CallResult | None:
            if not _NAME.fullmatch(name):
                return b"ERR " + _BAD_NAME.encode(), FAILED
            if name.lower() in names:
                return b"ERR Function already exists in the library", FAILED
            try:
                found = parse_flags(flag.lower() for flag in flags.split(b",") if flag)
            except KeyError:
                return b"ERR unknown flag given", FAILED
            text = description if type(description) is bytes else None
            library.initial_bytes += FUNCTION_OVERHEAD_BYTES + 2 * len(name) + len(text or b"")
            if library.initial_bytes > copied_max_bytes:
                return NO_MEMORY, FAILED
            names.add(name.lower())
            library.functions[name] = Function(name, callback, text, found, is_secret)
            return None

        used_bytes = 0 if is_saved else engine.collect_garbage()
        try:
            compiled = self._runner.compile(source, b"@user_function", is_library=True)
            with self._runner.time_limit(SAVED_LOAD_TIMEOUT_NS if is_saved else LOAD_TIMEOUT_NS):
                engine.load(compiled, register)
        except CompileError as error:
            raise CommandError(f"Error compiling function: {error}") from None
        except ScriptError as error:
            raise CommandError(f"Error registering functions: {as_text(error.text)}") from None
        if not library.functions:
            raise CommandError("No functions registered")
        if not is_saved:
            library.initial_bytes += max(0, engine.collect_garbage() - used_bytes)
        return library

    def _link(self, libraries: Sequence[Library], *, replace: bool) -> None:
        """Install all of the libraries, or none if a name conflicts or they are too large."""
        replaced = {library.name for library in libraries} & self.libraries.keys()
        if replaced and not replace:
            raise CommandError(f"Library {as_text(min(replaced))} {ALREADY_EXISTS}")
        self._check_additions([each for each in self.libraries.values() if each.name not in replaced], libraries)
        for name in replaced:
            self.delete(name)
        for library in libraries:
            self.libraries[library.name] = library
            self._functions.update({name.lower(): function for name, function in library.functions.items()})
        self._update_import()

    def _check_additions(self, kept: Sequence[Library], added: Sequence[Library]) -> None:
        names: set[bytes] = set()
        functions = {name.lower() for library in kept for name in library.functions}
        for library in added:
            if library.name in names:
                raise CommandError(f"Library '{as_text(library.name)}' {ALREADY_EXISTS}")
            names.add(library.name)
            for name in library.functions:
                if name.lower() in functions:
                    raise CommandError(f"Function {as_text(name)} {ALREADY_EXISTS}")
            functions.update(map(bytes.lower, library.functions))
        added_bytes, kept_bytes = (sum(each.initial_bytes for each in group) for group in (added, kept))
        if added_bytes and added_bytes + kept_bytes > self._runner.engine.code_max_bytes:
            raise CommandError("Error registering functions: the libraries would exceed half of lua-memory-max")


def _find_conflicts(libraries: Iterable[Library], library: Library) -> list[Library]:
    """Return the libraries that share a function name with `library`."""
    names = {*map(bytes.lower, library.functions)}
    return [each for each in libraries if not names.isdisjoint(map(bytes.lower, each.functions))]


def _displace(earlier: Library, later: Library) -> Library:
    return _disable(earlier.code, CommandError(f"The later library '{as_text(later.name)}' has one of its functions"))


def _disable(code: bytes, error: CommandError) -> Library:
    """Log why a saved library has failed, and return it without functions."""
    library = Library(parse_shebang(code)[0], code, error=error.message[:QUOTED_MAX_CHARACTERS])
    log.warning(
        "The function library '%s' failed to load, and is disabled until FUNCTION LOAD REPLACE succeeds: %s",
        as_text(library.name[:QUOTED_MAX_CHARACTERS]),
        user_data(library.error),
    )
    return library


def parse_shebang(code: bytes) -> tuple[bytes, bytes]:
    """Return the library name from the shebang, and the source without that line."""
    if not code.startswith(SHEBANG):
        raise CommandError("Missing library metadata")
    line, newline, rest = code.partition(b"\n")
    words = split_args(line) if newline else None
    if not words:
        raise CommandError("Invalid library metadata")
    name = None
    for word in words[1:]:
        if word[:5].lower() != b"name=":
            raise CommandError(f"Invalid metadata value given: {as_text(word)}")
        if name is not None:
            raise CommandError("Invalid metadata value, name argument was given multiple times")
        name = word[5:]
    if name is None:
        raise CommandError("Library name was not given")
    if not _NAME.fullmatch(name):
        raise CommandError(_BAD_NAME)
    engine = words[0].removeprefix(SHEBANG)
    if engine.upper() != ENGINE:
        raise CommandError(f"Engine '{as_text(engine)}' not found")
    return name, newline + rest


def encode_dump(codes: Iterable[bytes]) -> bytes:
    """Return the FUNCTION DUMP payload of these libraries."""
    return seal(b"".join(b"%c%b" % (rdb.OPCODE_FUNCTION2, rdb.encode_string(code)) for code in codes))


def parse_dump(payload: bytes) -> list[bytes]:
    """Return the code of each library in a FUNCTION DUMP payload, or raise CommandError."""
    try:
        body = unseal(payload)
    except RdbFormatError:
        raise CommandError("DUMP payload version or checksum are wrong") from None
    codes, position = [], 0
    while position < len(body):
        if body[position] == rdb.OPCODE_FUNCTION_PRE_GA:
            raise CommandError("Pre-GA function format not supported")
        if body[position] != rdb.OPCODE_FUNCTION2:
            raise CommandError("given type is not a function")
        try:
            code, position = rdb.read_string(body, position + 1)
        except RdbFormatError, rdb.NeedMoreData:
            raise CommandError("Failed loading library data") from None
        codes.append(bytes(code))
    return codes
