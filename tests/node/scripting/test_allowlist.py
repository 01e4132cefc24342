"""Whatever a script can reach is on the allowlist, and no arguments make it crash, hang or exceed the memory limit.

The functions are found by walking the sandbox, so a new function or alias is covered without a new test.
"""

import logging
import time
import tracemalloc
from collections import Counter
from itertools import count, product
from typing import Any

import pytest
from lupa.lua51 import LuaRuntime
from pyredis_cluster.node.scripting.running import ScriptRunner

# Returns all reachable functions by path: the globals, the methods of strings, and the functions that others return.
WALK = """
local function walk(while_loading)
    local found, seen = {}, {}
    local function visit(path, value)
        if type(value) == 'function' then found[path] = value end
        if type(value) ~= 'table' or seen[value] then return end
        seen[value] = true
        for key, member in pairs(value) do visit(path .. (path == '' and '' or '.') .. key, member) end
        visit(path .. '.metatable', getmetatable(value))
    end
    visit('', _G)
    visit('method', getmetatable(''))
    visit('loading', while_loading)
    for _, name in ipairs(METHODS) do visit('string.' .. name, ('')[name]) end
    visit('pairs()', pairs({}))
    visit('pairs(_G)', pairs(_G))
    visit('ipairs()', ipairs({}))
    visit('ipairs(_G)', ipairs(_G))
    visit('gmatch()', ('a'):gmatch('a'))
    visit('gmatch(slow)', ('a'):rep(999):gmatch('.-.-.-b'))
    visit('wrap()', coroutine.wrap(function() while true do coroutine.yield() end end))
    visit('new()', cjson.new())
    return found
end
"""
STOCK = LuaRuntime().globals()
WALK = WALK.replace("METHODS", "{" + ", ".join(map(repr, STOCK.string)) + "}")
LIST_C_FUNCTIONS = """
local paths = {}
for path, member in pairs(walk(loading)) do
    if not pcall(string.dump, member) then paths[#paths + 1] = path end
end
return paths
"""

UNGUARDED = {
    "": "assert error gcinfo rawequal select tonumber tostring type pairs() ipairs() gmatch()",
    "coroutine.": "running status yield",
    "math.": "abs acos asin atan atan2 ceil cos cosh deg exp floor fmod frexp ldexp log log10 max min mod modf pow rad "
    "sin sinh sqrt tan tanh",
    "os.": "clock",
    "string.": "byte char dump format len sub",
    "table.": "getn maxn setn",
}
"""Lua's own C functions that scripts may call directly. None recurses, calls back in a loop or takes more than linear
time. The iterator of gmatch has been checked with its pattern."""


def library(callback: str) -> str:
    return f"#!lua name=lib\nlocal loading = redis\n{WALK}\nredis.register_function('f', {callback})"


@pytest.mark.usefixtures("plane")
@pytest.mark.parametrize("command", ["EVAL", "FCALL"])
def test_only_listed_c_functions_are_reachable(node: Any, command: str) -> None:
    node.ask("FUNCTION", "LOAD", library(f"function() {LIST_C_FUNCTIONS} end"))
    paths = node.ask(command, f"local loading {WALK} {LIST_C_FUNCTIONS}" if command == "EVAL" else "f", 0)
    ours = (b"bit.", b"redis.call", b"redis.pcall")  # The C extension's fast paths
    allowed = {prefix + name for prefix, names in UNGUARDED.items() for name in names.split()}
    assert {path.decode() for path in paths if not path.startswith(ours)} == allowed


def test_a_library_sees_only_redis_while_it_loads(node: Any) -> None:
    names = {
        *STOCK,
        *map(bytes.decode, node.ask("EVAL", "local t = {} for k in pairs(_G) do t[#t+1] = k end return t", 0)),
    }
    for name in names - {"redis"}:
        assert "nonexistent global variable" in node.error("FUNCTION", "LOAD", f"#!lua name=lib\nlocal _ = {name}")


@pytest.mark.parametrize("function", ["find", "match", "gmatch", "gfind", "gsub"])
@pytest.mark.parametrize("subject", ["'a'", "1"])
def test_deep_pattern_is_an_error(node: Any, function: str, subject: str) -> None:
    script = f"string.{function}({subject}, string.rep('x*', 200000), {'1' if function == 'gsub' else 'nil'})()"
    assert "pattern too complex" in node.error("EVAL_RO", script, 0)


LIMIT_BYTES = 16 << 20
CALL_MAX_CPU_S = 2
"""A guarded call takes milliseconds. An unguarded one takes from several seconds to days."""

SPARSE = "{" + ", ".join(f"[2^{power}] = 1" for power in range(29, -1, -1)) + "}"
"""Its length is half a billion."""
VALUES = {
    "number": "1",
    "wrapping count": "'-2147483649'",
    "empty": "''",
    "subject": "('^'):rep(1e6)",
    "deep pattern": "('x*'):rep(2e5)",
    "backtracking pattern with NUL": "'.-.-.-.-b\\0['",
    "anchored pattern": "('^'):rep(1e4) .. 'b'",
    "long set": "'^[' .. ('b'):rep(1e4) .. '^]*'",
    "empty captures": "('%0'):rep(1e4)",
    "sparse": SPARSE,
    "long strings": "(function() local t, s = {}, ('\\0'):rep(1e6) for i = 1, 120 do t[i] = s end return t end)()",
    "shared subtables": "(function() local t = {} for _ = 1, 60 do t = {t, t} end return t end)()",
    "C function": "coroutine.running",
    "coroutine": "coroutine.create(function() end)",
}
# Takes a path, an argument count and positions in VALUES. The last value is repeated up to that count.
PROBE = """function(_, args)
    functions = functions or walk(loading)
    if #args == 0 then
        local paths = {}
        for path in pairs(functions) do paths[#paths + 1] = path end
        return paths
    end
    local values = {}
    for at = 3, #args do
        local make = makers[tonumber(args[at])]
        strings[make] = type(strings[make]) == 'string' and strings[make] or make()
        values[at - 2] = strings[make]
    end
    for at = #values + 1, tonumber(args[2]) do values[at] = values[at - 1] end
    local result = functions[args[1]](unpack(values))
    if type(result) == 'function' then result = result() end
    return type(result)
end"""


@pytest.mark.long
def test_no_function_can_be_made_to_crash_hang_or_copy_without_limit(
    make_node: Any, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.ERROR, "pyredis")
    polls = count(-1000)
    monkeypatch.setattr(ScriptRunner, "interrupt", lambda _: b"ERR killed" if next(polls) >= 0 else None)
    node = make_node(lua_memory_max=str(LIMIT_BYTES))
    makers = ", ".join(f"function() return {value} end" for value in VALUES.values())
    state = f"local makers, strings, functions = {{{makers}}}, {{}}"
    node.ask("FUNCTION", "LOAD", library(PROBE).replace("\n", f"\n{state}\n", 1))
    paths = sorted(node.ask("FCALL", "f", 0))
    assert len(paths) > 100
    positions = {name: position for position, name in enumerate(VALUES, 1)}

    outcomes = Counter[str]()

    def call(path: bytes, arguments: int, *names: str, polls_max: int = 1) -> None:
        nonlocal polls
        polls, started_s = count(-polls_max), time.process_time()
        reply = node.run(b"FCALL", b"f", b"0", path, b"%d" % arguments, *(b"%d" % positions[name] for name in names))
        outcomes["killed" if reply.startswith(b"-ERR killed") else "failed" if reply[:1] == b"-" else "returned"] += 1
        assert time.process_time() - started_s < CALL_MAX_CPU_S, (path, names)

    for path, first in product(paths, VALUES):
        call(path, 1, first)
        for second in VALUES:
            call(path, 2, first, second)
            call(path, 3, first, second, "empty captures")
    tracemalloc.start()
    try:
        for path, first, arguments in product(paths, ["number", "empty", "subject"], [90, 1000]):
            call(path, arguments, first, "subject", polls_max=10)
            assert tracemalloc.get_traced_memory()[1] < LIMIT_BYTES, (path, first, arguments)
    finally:
        tracemalloc.stop()
    assert outcomes["returned"] > 10 * len(paths), outcomes
    assert outcomes["killed"] < outcomes.total() / 5, outcomes
