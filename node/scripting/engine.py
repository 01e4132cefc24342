"""A sandboxed Lua interpreter that compiles and runs scripts. The sandbox itself is in `lua/`.

The engine reaches the server only through `Host`, and all strings are bytes. Two rules keep it safe:

- A function that Lua calls must not raise. A script could catch the exception and reach other Python objects from it.
- Python passes Lua only strings and numbers, and checks first that they fit: a failed allocation aborts the process.
"""

import hashlib
import os
import weakref
from collections.abc import Callable
from math import copysign
from pathlib import Path
from typing import Any, Protocol
from weakref import WeakMethod

from lupa import lua51
from lupa.lua51 import LuaError, LuaMemoryError, LuaRuntime

from ..host.internal_errors import report
from ..host.system import HOST
from ..native import binding
from ..native.binding import overridden_in_c
from ..protocol.doubles import format_double
from ..protocol.reply import bulk, integer
from . import bits, packing

_SOURCES = {path.stem.encode(): path.read_bytes() for path in Path(__file__).with_name("lua").glob("*.lua")}
"""Read at start-up, because no descriptor may be free when the first script runs."""
INTERNAL_CHUNK_NAME = b"=redis"
"""The Lua chunk name of the sandbox's own code, as opposed to a user's script."""
RESERVE_BYTES = 64 << 20
"""Headroom above the memory limit, for values that Python passes in and for growth between two memory checks."""

UNCHECKED_STRING_BYTES = 1 << 20
"""Shorter strings are passed to Lua without a memory check, because they fit into the reserve."""
CODE_SHARE = 2
"""Compiled scripts may use 1 / CODE_SHARE of the memory limit. The rest is for running them."""

GC_CYCLES = 3
"""Garbage collections per attempt to free memory. One cycle misses objects that it had already marked as live."""

NO_MEMORY = b"ERR not enough memory"

ARGUMENT_OVERHEAD_BYTES = 96
"""An upper bound of Lua's memory for a string in a table, apart from its contents. It may use half of the reserve."""

INT64_MIN, INT64_MAX = -(1 << 63), (1 << 63) - 1

CallResult = bytes | bool | tuple[bytes, int]
"""The result of a call from Lua: a value, or a (string, kind) pair.

The kinds are ENCODED for a RESP reply that Lua must decode, FAILED for an error message, OUT_OF_MEMORY, and
INTERRUPTED, where `Host.interrupt` has the reason. The last two end the script.
"""

ENCODED, FAILED, OUT_OF_MEMORY, INTERRUPTED = 1, 2, 3, 4


class Host(Protocol):
    """The server side of the `redis.*` functions. No method may raise."""

    def call(self, *args: bytes | float) -> CallResult:
        """Run a command."""

    def call_packed(self, request: bytes) -> CallResult:
        """Run a command whose arguments are encoded as a RESP array."""

    def interrupt(self) -> bytes | None:
        """Return an error to end the script with, or None to continue. Called periodically while a script runs."""

    def admit_reply(self, size_bytes: int) -> bool:
        """Return whether the caller's output limit allows a reply of this size. If not, disconnect the caller."""

    def setresp(self, version: int) -> None:
        """Select RESP2 or RESP3 for the replies of later calls."""

    def set_repl(self, flags: int) -> bool:
        """Select where later writes are propagated: bit 0 for the AOF, bit 1 for replicas. Return False to refuse."""

    def acl_check_cmd(self, request: bytes) -> bool | None:
        """Return whether the user may run a command, or None if the command does not exist."""

    def log(self, level: int, message: bytes) -> None:
        """Log a message. Levels range from 0 (debug) to 3 (warning)."""

    def version(self) -> bytes:
        """Return the Redis version that scripts see."""

    def version_number(self) -> int:
        """Return that version as a number, such as 0x00070204."""


class CompileError(Exception):
    """The source is not valid Lua. The message comes from the compiler."""


class ScriptError(Exception):
    """A library failed to load, or Lua is out of memory. `text` starts with the error code."""

    def __init__(self, text: bytes) -> None:
        super().__init__(text)
        self.text = text


def format_number(value: float) -> bytes:
    """Format a Lua number as an argument of a command. As in Redis, NaN has a sign there, unlike in a reply."""
    return b"-nan" if value != value and copysign(1, value) < 0 else format_double(float(value))


def _extension_path() -> bytes | None:
    """Return the path of the C extension if it is active and can use lupa's Lua API, else None."""
    if binding.native is None or not binding.originals or not binding.native.bind_lua(lua51.__file__):
        return None
    return os.fsencode(binding.native.__file__ or "")


def _deny_attribute(_owner: object, name: object, _is_setting: bool) -> str:
    """Deny all attribute access, in case a Python object ever reaches a script."""
    raise AttributeError(name)


LuaFunction = tuple[Any, int]
"""lupa's handle of a Lua function, and the number by which the C extension finds it."""

Outcome = bytes | tuple[bytes, bool, bytes, int]
"""The encoded reply of a script, or its error as (message, is already counted, source, line)."""


class Engine:
    """One Lua interpreter. It runs one script at a time."""

    __slots__ = (
        "__weakref__",
        "_compile",
        "_host",
        "_interpreter",
        "_load_library",
        "_lua",
        "_memory_max_bytes",
        "_run",
    )

    def __init__(self, host: Host, memory_max_bytes: int) -> None:
        self._host = host
        self._memory_max_bytes = memory_max_bytes
        self._lua = LuaRuntime(
            encoding=None,
            source_encoding="latin-1",
            register_eval=False,
            register_builtins=False,
            attribute_filter=_deny_attribute,
            unpack_returned_tuples=True,
            max_memory=memory_max_bytes + RESERVE_BYTES,
        )
        functions: dict[str, Callable[..., object]] = {
            "call_packed": host.call_packed,
            "interrupt": host.interrupt,
            "admit_reply": host.admit_reply,
            "setresp": host.setresp,
            "set_repl": host.set_repl,
            "acl_check_cmd": host.acl_check_cmd,
            "log": host.log,
            "version": host.version,
            "version_number": host.version_number,
            "seed": lambda: int.from_bytes(HOST.random_bytes(4)),
            "sha1hex": lambda text: hashlib.sha1(text, usedforsecurity=False).hexdigest().encode(),
            "format_number": format_number,
            "format_double": lambda value: format_double(float(value)),
            "pack_int64": packing.pack_int64,
            "unpack_int64": packing.unpack_int64,
            "pack_float": packing.pack_float,
            "unpack_float": packing.unpack_float,
            "struct_pack": packing.struct_pack,
            "struct_unpack": packing.struct_unpack,
            "struct_size": packing.struct_size,
            **{f"bit_{name}": function for name, function in bits.FUNCTIONS.items()},
        }
        functions = {name: self._wrap_host_function(name, function) for name, function in functions.items()}
        functions["call"] = host.call  # Not wrapped, for speed. It handles its own errors.
        modules = {name: self._lua.compile(source, name=INTERNAL_CHUNK_NAME) for name, source in _SOURCES.items()}
        sandbox = modules.pop(b"sandbox")
        exports = sandbox(
            self._lua.table_from({name.encode(): function for name, function in functions.items()}),
            memory_max_bytes // 1024,
            self._lua.table_from(modules),
            _extension_path(),
        )
        self._interpreter: bytes | None = exports[b"interpreter"]
        """The C extension's handle of the interpreter, or None if all calls go through lupa."""
        self._run = exports[b"run"]
        self._compile = exports[b"compile"]
        self._load_library = exports[b"load"]

    def _wrap_host_function(self, name: str, function: Callable[..., object]) -> Callable[..., object]:
        """Wrap a host function so that it never raises and never returns more than fits in Lua's memory."""
        # Weak, because Lua holds the wrapper, and a discarded engine must be freed without the cycle collector.
        has_memory_for = WeakMethod(self.has_memory_for)

        def call(*arguments: object) -> object:
            try:
                result = function(*arguments)
            except Exception as error:
                report(f"a script's call of {name}", error)
                return None
            values = result if isinstance(result, tuple) else (result,)
            size = sum(len(value) for value in values if isinstance(value, bytes))
            check = has_memory_for() if size > UNCHECKED_STRING_BYTES else None
            return result if check is None or check(size) else (None, b"not enough memory")

        return call

    @property
    def memory_bytes(self) -> int:
        """The memory that Lua holds, including garbage."""
        return self._lua.get_memory_used()  # type: ignore[no-any-return]

    @property
    def code_max_bytes(self) -> int:
        """The part of the memory limit that scripts or libraries may hold."""
        return self._memory_max_bytes // CODE_SHARE

    def compile(self, source: bytes, name: bytes, *, is_library: bool = False) -> LuaFunction:
        """Compile a script under a chunk name such as b"@user_script".

        For a library, which may replace another, the caller enforces `code_max_bytes`.

        Raises:
            CompileError: If the source is invalid.
            ScriptError: If Lua is out of memory.
        """
        self._require_memory(len(source))
        try:
            compiled = self._compile(source, name)
        except LuaMemoryError:
            raise ScriptError(NO_MEMORY) from None
        if compiled[0] is None:
            raise CompileError(compiled[1].decode("latin-1"))
        self._require_memory(0 if is_library else self._memory_max_bytes - self.code_max_bytes)
        return compiled  # type: ignore[no-any-return]

    @overridden_in_c("engine_run")
    def run(
        self, function: LuaFunction, is_eval: bool, resp: int, keys: int, keys_and_arguments: list[bytes]
    ) -> Outcome:
        """Run a function and return its reply, encoded for RESP version `resp`, or its error.

        The first `keys` items of `keys_and_arguments` are keys. With `is_eval`, they are also set as the globals KEYS
        and ARGV.
        """
        overhead_bytes = max(0, len(keys_and_arguments) * ARGUMENT_OVERHEAD_BYTES - RESERVE_BYTES // 2)
        try:
            self._require_memory(sum(map(len, keys_and_arguments)) + overhead_bytes)
            tables = map(self._lua.table_from, (keys_and_arguments[:keys], keys_and_arguments[keys:]))
            result = self._run(function[0], is_eval, resp, *tables)
        except LuaMemoryError, ScriptError:
            return NO_MEMORY, False, b"", 0
        except LuaError as error:
            return b"ERR " + str(error).encode("latin-1", "replace"), False, b"", 0
        kind = type(result)
        if kind is bytes:
            return bulk(result)
        if kind in (int, float):
            return integer(_truncate(result))
        return result[0] if len(result) == 2 else result  # type: ignore[no-any-return]

    def load(
        self, library: LuaFunction, register: Callable[[bytes, LuaFunction, bytes | bool, bytes], CallResult | None]
    ) -> None:
        """Run a library, calling `register(name, callback, description, flags)` for each function that it registers.

        `register` returns None, or an error in the format of `Host.call`.

        Raises:
            ScriptError: If the library fails.
        """
        self._require_memory(0)
        forward = weakref.proxy(register)  # Otherwise Lua would refer to its own runtime, which could never be freed.
        problem = self._load_library(
            library[0],
            lambda name, function, number, description, flags: forward(name, (function, number), description, flags),
        )
        if problem is not None:
            raise ScriptError(problem)
        self._require_memory(0)  # Otherwise what the library retains would stop all other functions.

    def has_memory_for(self, size: int) -> bool:
        """Return whether a string of `size` bytes can be passed to the running script."""
        return size < UNCHECKED_STRING_BYTES or self._try_to_fit(size)

    def _require_memory(self, size: int) -> None:
        """Raise ScriptError unless `size` bytes fit, which leaves Lua at least RESERVE_BYTES to run in."""
        if not self._try_to_fit(size):
            raise ScriptError(NO_MEMORY)

    def _try_to_fit(self, size: int) -> bool:
        """Collect garbage if needed, and return whether `size` bytes fit. Lua 5.1 does not collect when it runs out."""
        threshold = self._memory_max_bytes - size
        return self._lua.get_memory_used() <= threshold or self.collect_garbage() <= threshold

    def collect_garbage(self) -> int:
        """Run a full collection, and return the bytes that remain in use."""
        self._lua.set_max_memory(0)
        for _ in range(GC_CYCLES):
            self._lua.gccollect()
        # Functions can retain more than the limit. The reserve must come on top of that.
        self._lua.set_max_memory(max(self._memory_max_bytes, self.memory_bytes) + RESERVE_BYTES)
        return self.memory_bytes


def _truncate(value: float) -> int:
    """Convert to an integer as a C cast does on x86: values out of range become INT64_MIN."""
    if value != value or not INT64_MIN <= value <= INT64_MAX:
        return INT64_MIN
    return int(value)
