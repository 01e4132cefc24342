"""A Lua interpreter with a sandbox around it: compiles and runs scripts. The sandbox itself is in `lua/`.

Laws: it knows Lua and nothing of the server, which is the `Host`. Text is bytes from end to end. Nothing that Lua calls
may raise: a script could catch the exception, and a Python object leads to all others. Python gives Lua strings and
numbers only, and never so much that Lua's memory could run out on the way: a failed allocation there ends the process.
"""

from __future__ import annotations

import hashlib
import os
import secrets
from collections.abc import Callable
from pathlib import Path
from typing import Any, Protocol
from weakref import WeakMethod

from lupa import lua51
from lupa.lua51 import LuaError, LuaMemoryError, LuaRuntime

from ..native import binding
from ..native.binding import overridden_in_c
from ..process.internal_errors import report
from ..resp.reply import bulk, format_double, integer
from . import bits, packing

FOLDER = Path(__file__).parent / "lua"
INTERNAL = b"=redis"
RESERVE_BYTES = 64 << 20
"""What Lua may take beyond a script's limit: the room for what Python gives it, and for what a script takes between two
looks at its memory."""

TEXT_UNCHECKED_BYTES = 1 << 20
CODE_SHARE = 2
"""Compiled scripts may fill one part of that many of the memory: the rest is for what they do."""

COLLECTIONS = 3
"""Each frees what the one before had already found alive."""

NO_MEMORY = b"ERR not enough memory"

ARGUMENTS_PLAIN_MAX = 200
"""More of them go over as one text: lupa's cost for each grows with their number, and Lua's stack ends at 8,000."""

INT64_MIN, INT64_MAX = -(1 << 63), (1 << 63) - 1

Answer = bytes | int | bool | tuple[bytes, int]
"""What a call gives to Lua: a value, or (text, ENCODED) for a reply to be decoded, or (text, FAILED) for an error, or
(b"", NO_ROOM) for what Lua has no memory for, which ends the script, or (b"", INTERRUPTED): `interrupt` says why."""

ENCODED, FAILED, NO_ROOM, INTERRUPTED = 1, 2, 3, 4


class Host(Protocol):
    """What scripts reach through `redis.*`. No method may raise."""

    def call(self, *args: bytes | float) -> Answer:
        """redis.call: run a command."""

    def call_packed(self, request: bytes) -> Answer:
        """The same, for many arguments: as a RESP array."""

    def interrupt(self) -> bytes | None:
        """Called every now and then while a script runs -> the error that ends it, or None: it goes on."""

    def setresp(self, version: int) -> None:
        """Replies of `call` are RESP2 or RESP3 from now on."""

    def set_repl(self, flags: int) -> None:
        """Where the effects of later calls go: bit 0 the append-only file, bit 1 the replicas."""

    def acl_check_cmd(self, request: bytes) -> bool | None:
        """Whether the user may run that command; None: there is none of that name."""

    def log(self, level: int, text: bytes) -> None:
        """redis.log: 0 debug ... 3 warning."""

    def version(self) -> bytes:
        """The version of Redis that scripts see."""

    def version_number(self) -> int:
        """The same as a number: 0x00070204."""


class CompileError(Exception):
    """The source is no Lua; the text is the compiler's."""


class ScriptError(Exception):
    """A script failed: `text` with its error code, and where; `counted` if a command's failure was passed on."""

    def __init__(self, text: bytes, counted: bool = False, source: bytes = b"", line: int = 0) -> None:
        super().__init__(text)
        self.text = text
        self.counted = counted
        self.source = source
        self.line = line


def number_text(value: float) -> bytes:
    """Format a Lua number as Redis does: integers up to 2**62 with all their digits, others in the shortest form.

    Raises:
        TypeError: If the value is not a number.
    """
    if type(value) is bool:
        raise TypeError("a boolean is no argument")
    if value != value:
        return b"nan"
    if abs(value) == float("inf"):
        return b"inf" if value > 0 else b"-inf"
    return format_double(float(value))


def _bridge() -> bytes | None:
    """The compiled data plane's file, if it runs and finds what it needs of lupa's Lua."""
    if binding.native is None or not binding.originals or not binding.native.bind_lua(lua51.__file__):
        return None
    return os.fsencode(binding.native.__file__ or "")


def _no_attribute(_owner: object, name: object, _is_setting: bool) -> str:
    """The second line: should a Python object ever get to a script, it has no attributes."""
    raise AttributeError(name)


LuaFunction = tuple[Any, int]
"""A function of Lua's as lupa has it, and the number by which node/native/src/lua/lua.c finds it."""

Outcome = bytes | tuple[bytes, bool, bytes, int]
"""What became of a script: the encoded reply, or the parts of a ScriptError."""


class Engine:
    """Engine(host, memory_max_bytes). One script runs at a time."""

    __slots__ = (
        "__weakref__",
        "_compile",
        "_host",
        "_interpreter",
        "_load_library",
        "_lua",
        "_memory_max_bytes",
        "_run",
        "_run_packed",
    )

    def __init__(self, host: Host, memory_max_bytes: int) -> None:
        self._host = host
        self._memory_max_bytes = memory_max_bytes
        self._lua = LuaRuntime(
            encoding=None,
            source_encoding="latin-1",
            register_eval=False,
            register_builtins=False,
            attribute_filter=_no_attribute,
            unpack_returned_tuples=True,
            max_memory=memory_max_bytes + RESERVE_BYTES,
        )
        functions: dict[str, Callable[..., object]] = {
            "call_packed": host.call_packed,
            "interrupt": host.interrupt,
            "setresp": host.setresp,
            "set_repl": host.set_repl,
            "acl_check_cmd": host.acl_check_cmd,
            "log": host.log,
            "version": host.version,
            "version_number": host.version_number,
            "seed": lambda: secrets.randbits(32),
            "sha1hex": lambda text: hashlib.sha1(text, usedforsecurity=False).hexdigest().encode(),
            "number_text": number_text,
            "pack_int64": packing.pack_int64,
            "unpack_int64": packing.unpack_int64,
            "pack_float": packing.pack_float,
            "unpack_float": packing.unpack_float,
            "struct_pack": packing.struct_pack,
            "struct_unpack": packing.struct_unpack,
            "struct_size": packing.struct_size,
            **{f"bit_{name}": function for name, function in bits.FUNCTIONS.items()},
        }
        functions = {name: self._contained(name, function) for name, function in functions.items()}
        functions["call"] = host.call  # the one that counts; it contains its own errors
        modules = {path.stem.encode(): self._load(path) for path in FOLDER.glob("*.lua")}
        sandbox = modules.pop(b"sandbox")
        exports = sandbox(
            self._lua.table_from({name.encode(): function for name, function in functions.items()}),
            memory_max_bytes // 1024,
            self._lua.table_from(modules),
            _bridge(),
        )
        self._interpreter: bytes | None = exports[b"interpreter"]
        """How node/native/src/lua/lua.c finds the interpreter; None: lupa alone stands between Lua and us."""
        self._run = exports[b"run"]
        self._run_packed = exports[b"run_packed"]
        self._compile = exports[b"compile"]
        self._load_library = exports[b"load"]

    def _load(self, path: Path) -> Any:
        return self._lua.compile(path.read_bytes(), name=INTERNAL)

    def _contained(self, name: str, function: Callable[..., object]) -> Callable[..., object]:
        """The function, which doesn't raise (that would be a bug of ours), and gives no more than Lua has room for."""
        has_room = WeakMethod(self.has_room)  # Lua holds the function: an engine that is dropped is to be freed at once

        def call(*arguments: object) -> object:
            try:
                result = function(*arguments)
            except Exception as error:
                report(f"a script's call of {name}", error)
                return None
            values = result if isinstance(result, tuple) else (result,)
            size = sum(len(value) for value in values if isinstance(value, bytes))
            check = has_room() if size > TEXT_UNCHECKED_BYTES else None
            return result if check is None or check(size) else (None, b"not enough memory")

        return call

    @property
    def memory_bytes(self) -> int:
        """memory_bytes -> what Lua holds, its garbage included."""
        return self._lua.get_memory_used()  # type: ignore[no-any-return]

    def compile(self, source: bytes, name: bytes) -> LuaFunction:
        """compile(source, b"@user_script") -> a function for `run`. Raises CompileError, ScriptError: no memory."""
        self._make_room(len(source))
        compiled = self._compile(source, name)
        if compiled[0] is None:
            raise CompileError(compiled[1].decode("latin-1"))
        self._make_room(self._memory_max_bytes // CODE_SHARE)
        return compiled  # type: ignore[no-any-return]

    def run(
        self, function: LuaFunction, keys_and_arguments: list[bytes], keys: int, resp: int, *, is_eval: bool
    ) -> bytes:
        """run(function, [key, argument], 1, 2, is_eval=True) -> the encoded reply, for a client of RESP `resp`.

        `is_eval`: the keys and arguments are the globals KEYS and ARGV; else the function's own. Raises ScriptError.
        """
        self._make_room(sum(map(len, keys_and_arguments)))
        result = self._start(function, is_eval, resp, keys, keys_and_arguments)
        if isinstance(result, bytes):
            return result
        raise ScriptError(*result)

    @overridden_in_c("engine__start")
    def _start(
        self, function: LuaFunction, is_eval: bool, resp: int, keys: int, keys_and_arguments: list[bytes]
    ) -> Outcome:
        try:
            if len(keys_and_arguments) <= ARGUMENTS_PLAIN_MAX:
                result = self._run(function[0], is_eval, resp, keys, *keys_and_arguments)
            else:
                request = b"*%d\r\n%b" % (len(keys_and_arguments), b"".join(map(bulk, keys_and_arguments)))
                self._make_room(len(request))
                result = self._run_packed(function[0], is_eval, resp, keys, request)
        except LuaMemoryError:
            return NO_MEMORY, False, b"", 0
        except LuaError as error:
            return b"ERR " + str(error).encode("latin-1", "replace"), False, b"", 0
        kind = type(result)
        if kind is bytes:
            return bulk(result)
        if kind is int:
            return integer(result)
        if kind is float:
            return integer(_truncated(result))
        return result[0] if len(result) == 2 else result  # type: ignore[no-any-return]

    def load(
        self, library: LuaFunction, register: Callable[[bytes, LuaFunction, bytes | bool, bytes], Answer | None]
    ) -> None:
        """load(function, register) runs a library; `register(name, callback, description, flags)` for each function.

        It returns None, or an error as `Host.call` does. Raises ScriptError.
        """
        self._make_room(0)
        problem = self._load_library(
            library[0],
            lambda name, function, number, description, flags: register(name, (function, number), description, flags),
        )
        if problem is not None:
            raise ScriptError(problem)

    def has_room(self, size: int) -> bool:
        """has_room(size) -> whether a text of that length can go to the script that runs."""
        return size < TEXT_UNCHECKED_BYTES or self._is_free(size)

    def _make_room(self, size: int) -> None:
        """Before Lua is called, which then has all of RESERVE_BYTES at least. Raises ScriptError."""
        if not self._is_free(size):
            raise ScriptError(NO_MEMORY)

    def _is_free(self, size: int) -> bool:
        """Lua 5.1 collects no garbage when an allocation fails: so it is done here, in time."""
        lua, free_at = self._lua, self._memory_max_bytes - size
        if lua.get_memory_used() > free_at:
            lua.set_max_memory(0)
            for _ in range(COLLECTIONS):
                lua.gccollect()
            # What functions keep may be more than there should be; the reserve is still needed.
            lua.set_max_memory(max(self._memory_max_bytes, lua.get_memory_used()) + RESERVE_BYTES)
        return lua.get_memory_used() <= free_at  # type: ignore[no-any-return]


def _truncated(value: float) -> int:
    """A number as C makes an integer of it on x86: whatever doesn't fit is the least one."""
    if value != value or not INT64_MIN <= value <= INT64_MAX:
        return INT64_MIN
    return int(value)
