"""Function libraries, which are part of the dataset and are called with FCALL (Redis: functions.c).

A library loads completely or not at all, and function names are unique across libraries. Only a library's source code
is persisted and replicated.
"""

from __future__ import annotations

import logging
import re
from collections import deque
from collections.abc import Iterable, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field
from enum import Enum
from typing import Any

from ..execution.context import NodeContext
from ..protocol.errors import CommandError, as_text
from ..protocol.quoting import split_args
from ..storage.codecs import rdb
from ..storage.codecs.errors import RdbFormatError
from ..storage.types.payload import seal, unseal
from .engine import FAILED, CallResult, CompileError, ScriptError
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
_NAME = re.compile(rb"[A-Za-z0-9_]+")
_BAD_NAME = "Library names can only contain letters, numbers, or underscores(_) and must be at least one character long"


@dataclass(slots=True)
class Function:
    """A function registered by a library."""

    name: bytes
    callback: Any
    description: bytes | None
    flags: ScriptFlags


@dataclass(slots=True)
class Library:
    """A loaded library. `code` is its full source, including the shebang."""

    name: bytes
    code: bytes
    functions: dict[bytes, Function] = field(default_factory=dict)
    is_adopted: bool = False
    """Whether a slot migration brought the library and no client has loaded it here since."""
    initial_bytes: int = 0
    """The Lua memory that it retained when a client loaded it, and will retain again on each reload."""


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
        if function is None:
            raise CommandError("Function not found")
        return function

    def load(self, code: bytes, *, replace: bool = False, limited: bool = True) -> bytes:
        """Load a library and return its name. On a CommandError, nothing has changed.

        Pass `limited=False` to lift the time and memory limits, for a library that a primary has already accepted.
        """
        known = self.libraries.get(parse_shebang(code)[0])
        replace = replace or (known is not None and known.is_adopted and known.code == code)
        library = self._build(code, replace=replace, limited=limited)
        self._link([library], replace=replace)
        return library.name

    def adopt(self, code: bytes) -> bool:
        """Load a library from the source of a slot migration, and return whether it was added.

        Clients change libraries on each primary in turn, and a migration can run in between. It must neither undo a
        deletion that has reached only this node, nor fail a FUNCTION LOAD that has reached only the source.
        """
        try:
            name = parse_shebang(code)[0]
            if name in self.libraries or name in self.deleted_names:
                return False
            self.load(code, limited=False)
        except CommandError as error:
            log.warning("Cannot load a library from the source of a slot migration: %s", error.message)
            return False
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

    def load_all(self, codes: Iterable[bytes], *, replace: bool = False) -> None:
        """Load the libraries of a snapshot. Raises CommandError at the first failure."""
        for code in codes:
            self.load(code, replace=replace, limited=False)

    def replace_all(self, codes: Sequence[bytes]) -> None:
        """Replace all libraries with those of a primary's snapshot. On a CommandError, nothing has changed."""
        self.restore(codes, Policy.FLUSH, limited=False)

    def dump(self) -> bytes:
        """Return the payload of FUNCTION DUMP."""
        return seal(b"".join(b"%c%b" % (rdb.OPCODE_FUNCTION2, rdb.encode_string(code)) for code in self.codes))

    def restore(self, codes: Sequence[bytes], policy: Policy, *, limited: bool = True) -> None:
        """Load the libraries of a FUNCTION DUMP payload. On a CommandError, nothing has changed."""
        replace = policy is not Policy.APPEND
        before = [*self.libraries.values()]
        if policy is Policy.FLUSH:
            self.libraries, self._functions = {}, {}
        try:
            self._link([self._build(code, replace=True, limited=limited) for code in codes], replace=replace)
        except Exception:
            self.libraries, self._functions = {}, {}
            self._link(before, replace=True)
            raise
        self.deleted_names += [library.name for library in before if library.name not in self.libraries]

    def _build(self, code: bytes, *, replace: bool, limited: bool) -> Library:
        name, source = parse_shebang(code)
        if name in self.libraries and not replace:
            raise CommandError(f"Library '{as_text(name)}' already exists")
        library = Library(name, code)
        engine = self._runner.engine

        def register(name: bytes, callback: Any, description: bytes | bool, flags: bytes) -> CallResult | None:
            if not _NAME.fullmatch(name):
                return b"ERR " + _BAD_NAME.encode(), FAILED
            if name.lower() in (known.lower() for known in library.functions):
                return b"ERR Function already exists in the library", FAILED
            try:
                found = parse_flags(flag.lower() for flag in flags.split(b",") if flag)
            except KeyError:
                return b"ERR unknown flag given", FAILED
            text = description if type(description) is bytes else None
            library.functions[name] = Function(name, callback, text, found)
            return None

        used_bytes = engine.collect_garbage() if limited else 0
        try:
            with nullcontext() if limited else engine.unlimited_memory():
                compiled = engine.compile(source, b"@user_function", is_library=True)
                with self._runner.loading(limited=limited):
                    engine.load(compiled, register)
        except CompileError as error:
            raise CommandError(f"Error compiling function: {error}") from None
        except ScriptError as error:
            raise CommandError(f"Error registering functions: {as_text(error.text)}") from None
        if not library.functions:
            raise CommandError("No functions registered")
        if limited:
            library.initial_bytes = max(0, engine.collect_garbage() - used_bytes)
        return library

    def _link(self, libraries: Sequence[Library], *, replace: bool) -> None:
        """Install all of the libraries, or none if a name conflicts or they are too large."""
        replaced = {library.name for library in libraries} & self.libraries.keys()
        if replaced and not replace:
            raise CommandError(f"Library {as_text(min(replaced))} already exists")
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
                raise CommandError(f"Library '{as_text(library.name)}' already exists")
            names.add(library.name)
            for name in library.functions:
                if name.lower() in functions:
                    raise CommandError(f"Function {as_text(name)} already exists")
                functions.add(name.lower())
        if added and sum(each.initial_bytes for each in (*kept, *added)) > self._runner.engine.code_max_bytes:
            raise CommandError("Error registering functions: the libraries would exceed half of lua-memory-max")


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
        except (RdbFormatError, rdb.NeedMoreData):
            raise CommandError("Failed loading library data") from None
        codes.append(bytes(code))
    return codes
