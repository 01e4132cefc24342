"""Scripts cannot reach files, processes, Python objects or other scripts, and cannot change shared state.

Each line of escapes.lua is one attempt, and returns `escaped` if it succeeds.
"""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import hiredis
import pytest
from lupa.lua51 import LuaRuntime
from pyredis_cluster.node.scripting.running import ScriptRunner

ESCAPES = (Path(__file__).parent / "escapes.lua").read_text().splitlines()

# Lists the name, type and identity of everything that a script can reach. If the list is the same before and after an
# attempt, no shared state has changed.
INVENTORY = """
local found, seen = {}, {}
local function visit(name, value)
    found[#found + 1] = name .. ' ' .. (type(value) == 'number' and value or type(value) == 'table' and 'table'
        or tostring(value))
    if type(value) ~= 'table' or seen[value] then return end
    seen[value] = true
    for key, member in pairs(value) do visit(name .. '.' .. tostring(key), member) end
    if getmetatable(value) then visit(name .. '()', getmetatable(value)) end
end
visit('_G', _G)
visit('string()', getmetatable(''))
table.sort(found)
return found
"""


@pytest.fixture(scope="module")
def shared(make_node: Any) -> Iterator[Any]:
    """Share one node between all attempts, as a real server does."""
    yield make_node()


@pytest.mark.parametrize("escape", ESCAPES)
def test_sandbox_escape_fails(shared: Any, escape: str) -> None:
    before = shared.ask("EVAL", INVENTORY, 0)
    reply = shared.ask("EVAL", escape, 0)
    assert isinstance(reply, hiredis.ReplyError) or reply != b"escaped"
    assert shared.ask("EVAL", INVENTORY, 0) == before


def test_no_python_object_is_reachable(node: Any) -> None:
    """The only userdata is cjson.null, which is not a Python object."""
    inventory = node.ask("EVAL", INVENTORY, 0)
    assert len(inventory) > 100
    assert [line.split()[0] for line in inventory if b" userdata" in line] == [b"_G.cjson.null"]
    assert not [line for line in inventory if b"ython" in line]


def test_leaked_exception_exposes_no_attributes(node: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """Host methods never raise, but a signal handler still can."""

    def interrupted(*_: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(ScriptRunner, "log", interrupted)
    script = """
    local _, exception = pcall(redis.log, 3, 'x')
    local found = pcall(function() return exception.__class__ end)
    return {type(exception), tostring(found), tostring(getmetatable(exception))}
    """
    assert node.ask("EVAL", script, 0) == [b"userdata", b"false", b"nil"]


def test_changes_to_keys_and_argv_do_not_persist(node: Any) -> None:
    node.ask("EVAL", "KEYS.left = 1; ARGV[9] = 2; rawset(KEYS, 'f', function() return 'escaped' end)", 1, "k")
    assert node.ask("EVAL", "return {tostring(KEYS.left), tostring(ARGV[9]), tostring(KEYS.f)}", 1, "k") == [b"nil"] * 3


def test_coroutine_does_not_outlive_its_script(node: Any) -> None:
    """A coroutine resumed later would run without limits."""
    node.ask("EVAL", "KEYS[1] = coroutine.wrap(function() while true do coroutine.yield(1) end end); KEYS[1]()", 1, "k")
    assert node.ask("EVAL", "return KEYS", 1, "k") == [b"k"]


def test_a_result_with_a_metatable_runs_nothing_after_the_script(node: Any) -> None:
    late = "{__index = function() return redis.call('set', 'late', 1) end}"
    assert node.ask("EVAL", f"return setmetatable({{1, 2}}, {late})", 0) == [1, 2]
    assert node.ask("EVAL", f"return {{verbatim_string = setmetatable({{}}, {late})}}", 0) == []
    assert node.ask("EXISTS", "late") == 0


@pytest.mark.parametrize("list_", ["{}", "setmetatable({}, {__index = error, __newindex = error})"])
def test_shifting_a_long_list_matches_lua(node: Any, list_: str) -> None:
    """In a large heap, the sandbox moves the items itself."""
    script = f"""
    local seen, ballast = {{}}, ('x'):rep(2e7)
    for _, position in ipairs({{-3, -0.5, 0, 1, 1.5, '2', 150, 6000, 6001, 6002}}) do
        local t = {list_}
        for i = 1, 6000 do rawset(t, i, i) end
        seen[#seen + 1] = table.concat({{table.remove(t, position)}}) .. ' ' .. table.concat(t, ' ')
        table.insert(t, position, 'new')
        for i = -4, 6003 do seen[#seen + 1] = tostring(rawget(t, i)) end
    end
    return table.concat(seen, ' ')
    """
    assert node.ask("EVAL", script, 0).decode().split() == LuaRuntime().execute(script).split()


def test_scripts_and_functions_share_nothing(node: Any) -> None:
    count = "local n = 0\nredis.register_function('f', function() n = n + 1 return n end)"
    node.ask("FUNCTION", "LOAD", f"#!lua name=lib\n{count}")
    assert [node.ask("FCALL", "f", 0) for _ in range(2)] == [1, 2]
    assert "nonexistent global variable 'n'" in node.error("EVAL", "return n", 0)
