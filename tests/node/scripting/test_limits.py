"""The node survives scripts that run too long, use too much memory or recurse too deeply."""

import socket
import tracemalloc
from typing import Any

import pytest
from pyredis_cluster.node.networking.reactor import Reactor
from pyredis_cluster.node.scripting import running

pytestmark = pytest.mark.exhaustive

KILLED = "Script killed by user with SCRIPT KILL..."
LIMIT_BYTES = 8 << 20


@pytest.fixture
def killing_node(node: Any, monkeypatch: pytest.MonkeyPatch) -> Any:
    """Return a node that kills any script as soon as it becomes busy."""
    node.server.config.set({"busy-reply-threshold": "1"})
    monkeypatch.setattr(Reactor, "serve_others", lambda reactor, busy: node.server.scripting.evals.kill())
    return node


@pytest.mark.parametrize(
    "script",
    [
        "while true do end",
        "repeat until false",
        "local function f() return f() end f()",
        "while true do pcall(function() while true do end end) end",
        "while true do xpcall(function() while true do end end, function() while true do end end) end",
        "local c = coroutine.wrap(function() while true do end end) c()",
        "while true do coroutine.wrap(function() pcall(error) end)() end",
        "while true do redis.call('ping') end",
        "while true do redis.pcall('nosuch') end",
        "return ('a'):rep(300):find(('a?'):rep(300) .. ('a'):rep(300))",
        "return ('a'):rep(30000):match('.-.-.-.-b')",
        "return ('a'):rep(30000):gsub('.-.-.-.-b', 'x')",
        "for _ in ('a'):rep(30000):gmatch('.-.-.-.-b') do end",
        "return ('('):rep(100000):find('%b()')",
        "local t = {} for i = 1, 1e5 do t[i] = i % 7 end while true do table.sort(t) end",
        "while true do cjson.decode(cjson.encode({1, 2, {3}})) end",
        "while true do cmsgpack.unpack(cmsgpack.pack({1, 2, {3}})) end",
        "return setmetatable({}, {__index = function() while true do end end}).x",
        "return ('x'):gsub('x', function() while true do end end)",
        "table.sort({3, 2, 1}, function() while true do end end)",
        "local function f(n) for _ = 1, n > 0 and 3 or 0 do coroutine.wrap(f)(n - 1) end end f(40)",
        "loadstring('if a then ' .. ('elseif a then '):rep(29e4) .. 'end')",
    ],
)
def test_every_script_can_be_killed(killing_node: Any, script: str) -> None:
    assert KILLED in killing_node.error("EVAL", script, 0)
    assert killing_node.ask("EVAL", "return 'next'", 0) == b"next"


@pytest.mark.parametrize(
    ("preparation", "work"),
    [
        ("local t = {} for i = 1, 3e5 do t[i] = {} end", "while true do collectgarbage() end"),
        ("local t = {} for i = 1, 3e5 do t[i] = {} end", "while true do collectgarbage('step', 1e6) end"),
        ("local t = {} for i = 1, 3e5 do t[i] = 'x' end", "while true do table.concat(t) end"),
        ("local t = {} for i = 1, 3e5 do t[i] = i end", "while true do table.insert(t, 1, 1) end"),
        ("local t = {} for i = 1, 3e5 do t[i] = i % 1000 end", "while true do table.sort(t) end"),
        ("local t = {} for i = 1, 3e5 do t[i] = i % 1000 end", "while true do table.sort(t, rawequal) end"),
        ("local s = ('x'):rep(2e7)", "while true do local longer = s .. 'x' end"),
        ("local s = ('x'):rep(2e7)", "while true do s:upper() end"),
        ("local s = ('x'):rep(2e7)", "while true do s:find('y') end"),
        ("local s = ('x'):rep(2e7)", "while true do redis.sha1hex(s) end"),
        ("local s = ('x'):rep(2e7)", "while true do struct.unpack('c1', s) end"),
        ("", "table.insert({}, '-2000000000', 1)"),
        ("", "table.insert({}, -1e300, 1)"),
        ("redis.call('setbit', 'k', 1e7, 1)", "string.gsub(('bitcountk'):rep(1e6), '(bitcount)(k)', redis.call)"),
        ("local s = ('a'):rep(2e6)", "while true do s:find(s:sub(1e6) .. 'b', 1, true) end"),
        ("local s = ('a'):rep(2e6)", "while true do s:find(s:sub(1.9e6) .. 'b') end"),
        ("local s = ('a'):rep(2e6)", "while true do s:gsub(s:sub(1.99e6) .. 'b', '') end"),
        ("local s = ('a'):rep(2e6)", "while true do s:find('[' .. ('b'):rep(1e5) .. ']') end"),
        ("local t = {} for i = 1, 2e4 do t[i] = i / 7 end", "while true do cjson.encode(t) end"),
        ("local s = ('a'):rep(3000)", "while true do s:find('a*' .. s:sub(1500) .. 'b') end"),
    ],
)
def test_slow_library_calls_can_be_killed(
    node: Any, monkeypatch: pytest.MonkeyPatch, preparation: str, work: str
) -> None:
    """Lua calls no hook inside a C function, so a slow one would delay SCRIPT KILL..."""
    node.server.config.set({"busy-reply-threshold": "1"})
    monkeypatch.setattr(
        Reactor, "serve_others", lambda reactor, busy: node.server.journal.held and node.server.scripting.evals.kill()
    )
    assert KILLED in node.error("EVAL", f"{preparation} redis.call('set', 'prepared', 1) {work}", 0)
    assert node.ask("EVAL", "return 'next'", 0) == b"next"


def test_kill_is_checked_after_each_slow_command(killing_node: Any) -> None:
    killing_node.ask("SADD", "s", *range(200_000))
    assert KILLED in killing_node.error("EVAL", "while true do redis.call('sintercard', 2, 's', 's') end", 0)
    assert killing_node.server.table.get(b"sintercard").calls == 1


@pytest.mark.parametrize("depth", [150, *range(190, 200)])
def test_kill_in_nested_c_calls_does_not_affect_the_next_script(killing_node: Any, depth: int) -> None:
    script = """
    local function descend(levels)
        if levels == 0 then while true do end end
        return ('x'):gsub('x', function() descend(levels - 1) end)
    end
    """
    assert killing_node.error("EVAL", f"{script} descend({depth})", 0)
    assert killing_node.ask("EVAL", "local n = 0\nfor i = 1, 10 do\nn = n + i\nend\nreturn n", 0) == 55


@pytest.mark.parametrize("catch", ["pcall(spin)", "xpcall(spin, spin)", "coroutine.resume(coroutine.create(spin))"])
@pytest.mark.parametrize("depth", range(190, 200))
def test_script_that_catches_the_overflow_of_a_hook_can_be_killed(killing_node: Any, depth: int, catch: str) -> None:
    script = f"""
    local function spin() while true do end end
    local function descend(levels)
        while levels == 0 do {catch} end
        return ('x'):gsub('x', function() descend(levels - 1) end)
    end
    descend({depth})
    """
    assert killing_node.error("EVAL", script, 0)


def test_kill_at_any_instruction_leaves_the_interpreter_usable(node: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    reasons: list[bytes] = []
    monkeypatch.setattr(running.ScriptRunner, "interrupt", lambda _: reasons[0] if reasons else None)
    callback = "function(_, args) for _ = 1, args[1] do end return ballast and 1 end"
    ballast = "local ballast = ('x'):rep(25e6)"  # In a large heap, every hook polls.
    assert node.ask("FUNCTION", "LOAD", f"#!lua name=lib\n{ballast} redis.register_function('f', {callback})") == b"lib"
    reasons.append(b"ERR killed")
    for steps in range(800, 1000):
        assert node.error("FCALL", "f", 0, 1e9).startswith("ERR killed")  # This restarts the count of instructions.
        assert node.run(b"FCALL", b"f", b"0", b"%d" % steps).startswith((b":1", b"-ERR killed"))


def test_compiling_is_limited_in_time(node: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(running, "COMPILE_TIMEOUT_NS", 1_000_000)
    source = f"if a then {'elseif a then ' * 290_000} end"  # This takes quadratic time.
    assert node.error("SCRIPT", "LOAD", source).endswith("compiling takes too long")
    assert node.error("FUNCTION", "LOAD", f"#!lua name=lib\n{source}").endswith("compiling takes too long")
    assert node.ask("EVAL", "return 'next'", 0) == b"next"


@pytest.mark.parametrize("delay", range(0, 1000, 100))
def test_resuming_a_coroutine_without_memory_is_an_error(make_node: Any, delay: int) -> None:
    """The script must use up the reserve between two hooks. The delay shifts them."""
    script = f"""
    local thread, s, kept = coroutine.create(function() end), ('x'):rep(2^15), {{}}
    local function resume(...)
        local function grow_stack(levels, ...) if levels > 0 then grow_stack(levels - 1, ...) end end
        grow_stack(5, ...)
        for _ = 1, {delay} do end
        local parts = {{s}}
        for at = 2, 10 do parts[at] = parts[at - 1] .. parts[at - 1] end
        local function keep(part) kept[#kept + 1] = part .. #kept end
        pcall(keep, parts[10])
        for at = 10, 1, -1 do pcall(keep, parts[at]) end
        pcall(keep, s)
        return coroutine.resume(thread, ...)
    end
    return resume(unpack({{}}, 1, 7000))
    """
    assert "not enough memory" in make_node(lua_memory_max="2mb").error("EVAL", script, 0)


def test_abandoned_coroutines_leave_nothing_behind(node: Any) -> None:
    node.ask("EVAL", "return 1", 0)
    engine = node.server.scripting.evals.engine
    before_bytes = engine.collect_garbage()
    node.ask(
        "EVAL", "local t = {} for i = 1, 5e4 do t[i] = coroutine.wrap(function() coroutine.yield() end) t[i]() end", 0
    )
    assert engine.collect_garbage() < before_bytes + 100_000


@pytest.mark.parametrize(
    "script",
    [
        "local t = {} while true do t[#t + 1] = {} end",
        "local s = 'x' while true do s = s .. s end",
        "local s = ('x'):rep(1e6) local t = {} for i = 1, 1e6 do t[i] = s .. i end",
        "return ('x'):rep(1e9)",
        "local t = {} for i = 1, 1e5 do t[i] = 'text' end while true do t[1] = table.concat(t) end",
        "return ('x'):rep(1e6):gsub('x', ('y'):rep(1e4))",
        "local t = {} while true do t[#t + 1] = coroutine.create(function() end) end",
        "return cjson.decode('[' .. ('[],'):rep(1e6) .. '1]')",
        "redis.call('set', 'k', ('x'):rep(1e6)) local t = {} while 1 do t[#t + 1] = redis.call('get', 'k') .. #t end",
        "while true do pcall(function() local t = {} while true do t[#t + 1] = {} end end) error('full') end",
        "local t = {} while true do pcall(function() while true do t[#t + 1] = ('x'):rep(1e5) .. #t end end) end",
        "local t = {} while true do pcall(function() while true do t[#t + 1] = redis.sha1hex(#t) end end) end",
        "return struct.pack('s', ('x'):rep(7e6))",
        "return struct.unpack('c7000000', ('x'):rep(7e6))",
        "return {redis.call('set', 'k', ('x'):rep(5e6)), redis.call('get', 'k'), redis.call('get', 'k')}",
    ],
)
def test_a_script_that_takes_too_much_memory_gets_an_error(make_node: Any, script: str) -> None:
    node = make_node()
    node.server.config.lua_memory_max = LIMIT_BYTES  # CONFIG SET cannot change it.
    assert "not enough memory" in node.error("EVAL", script, 0) or "full" in script
    assert node.ask("EVAL", "return 'next'", 0) == b"next"
    assert node.server.scripting.evals.memory_bytes < 2 * LIMIT_BYTES


@pytest.mark.parametrize("count", [1, 100, 1000])
def test_arguments_over_the_memory_limit_are_rejected(make_node: Any, count: int) -> None:
    """Arguments that exceed the limit and the 64 MB reserve would make Lua abort the process."""
    node = make_node()
    node.server.config.lua_memory_max = LIMIT_BYTES
    arguments = [b"x" * (100_000_000 // count)] * count
    assert node.error("EVAL", "return 1", 0, *arguments) == "ERR not enough memory"
    assert node.ask("EVAL", "return #ARGV[1]", 0, b"x" * (LIMIT_BYTES // 2)) == LIMIT_BYTES // 2
    assert node.ask("EVAL", "return #ARGV[1]", 0, b"y" * (LIMIT_BYTES // 2)) == LIMIT_BYTES // 2


@pytest.mark.parametrize("call", ["redis.pcall('ping', {})", "struct.pack('i', 1, {})", "redis.log(3, {})"])
def test_repeated_string_argument_counts_each_time(node: Any, call: str) -> None:
    """Python gets a copy of each argument, which could add up to gigabytes."""
    texts = ", ".join(["text"] * 90)
    assert node.error("EVAL", f"local text = ('x'):rep(1e7) return {call.format(texts)}", 0).startswith(
        "ERR not enough memory"
    )


REPEATED = "local t, s = {}, ('x'):rep(1e5) for i = 1, 1000 do t[i] = s end"
SHARED = "local t = {('x'):rep(1000)} for _ = 1, 60 do t = {t, t} end"


@pytest.mark.parametrize("value", [REPEATED, SHARED])
@pytest.mark.parametrize("use", ["t", "{map = {t}}", "cmsgpack.pack(t)", "struct.size('b', unpack(t))"])
def test_python_gets_no_more_than_the_memory_limit(make_node: Any, value: str, use: str) -> None:
    node = make_node(lua_memory_max=str(LIMIT_BYTES))
    tracemalloc.start()
    try:
        node.ask("EVAL", f"{value} return {use}", 0)
        assert tracemalloc.get_traced_memory()[1] < LIMIT_BYTES
    finally:
        tracemalloc.stop()


def test_registered_functions_count_toward_the_limit(make_node: Any) -> None:
    node = make_node(lua_memory_max=str(LIMIT_BYTES))
    register = "redis.register_function{function_name = 'f' .. i, callback = function() end, description = s}"
    code = f"#!lua name=lib\nlocal s = ('x'):rep(1e6) for i = 1, 20 do {register} end"
    assert "not enough memory" in node.error("FUNCTION", "LOAD", code)


@pytest.mark.parametrize("script", [f"{REPEATED} return t", f"{SHARED} return t", "return ('x'):rep(3e7)"])
def test_reply_stops_at_the_output_limit(node: Any, script: str) -> None:
    node.ask("CONFIG", "SET", "client-output-buffer-limit", "normal 2mb 0 0")
    ours, theirs = socket.socketpair()
    with theirs:
        node.server.accept(connection := node.server.build_connection(ours), b"127.0.0.1:9")
        assert len(node.ask("EVAL", "return {('x'):rep(1e6)}", 0, client=connection.client)[0]) == 1_000_000
        for words in (["MULTI"], ["EVAL", script, 0], ["SET", "k", "v"]):
            node.ask(*words, client=connection.client)
        assert len(node.run(b"EXEC", client=connection.client)) < 1000
        assert node.ask("GET", "k") == b"v"
        assert connection.client.close_reason == "output buffer limit"


def test_next_script_runs_after_one_fills_the_memory(make_node: Any) -> None:
    node = make_node()
    node.server.config.lua_memory_max = LIMIT_BYTES
    fill = """
    local t, size = {}, 1e6
    while size >= 1 do
        local ok, text = pcall(function() return ('x'):rep(size) .. #t end)
        if ok then t[#t + 1] = text else size = size / 2 end
    end
    """
    for _ in range(3):
        node.ask("EVAL", fill, 0)
        assert node.ask("EVAL", "return 'next'", 0, "argument") == b"next"


def test_cached_scripts_are_evicted_when_memory_is_low(make_node: Any) -> None:
    node = make_node()
    node.server.config.lua_memory_max = LIMIT_BYTES
    for number in range(400):
        assert node.ask("EVAL", f"return #'{number:0300000}'", 0) == 300_000
    assert node.error("EVAL", f"return #'{'x' * (LIMIT_BYTES // 2)}'", 0)
    assert node.ask("EVAL", "return 'next'", 0) == b"next"


def test_memory_that_functions_have_released_still_counts_for_a_reload(make_node: Any) -> None:
    node = make_node()
    node.server.config.lua_memory_max = LIMIT_BYTES
    code = "#!lua name={0}\nlocal kept = ('{0}'):rep(15e5) redis.register_function('{0}', function() kept = nil end)"
    for name in "abb":
        assert node.ask("FUNCTION", "LOAD", "REPLACE", code.format(name)) == name.encode()
        assert node.ask("FCALL", name, 0) is None
    assert "exceed half of lua-memory-max" in node.error("FUNCTION", "LOAD", code.format("c"))
    node.ask("FUNCTION", "DELETE", "a")
    assert node.ask("FUNCTION", "LOAD", code.format("c")) == b"c"


def test_library_that_has_grown_can_be_replaced(make_node: Any) -> None:
    node = make_node()
    node.server.config.lua_memory_max = LIMIT_BYTES
    code = "#!lua name=lib\nlocal kept redis.register_function('f', function() kept = ('x'):rep(45e5) end)"
    for _ in range(2):
        assert node.ask("FUNCTION", "LOAD", "REPLACE", code) == b"lib"
        assert node.ask("FCALL", "f", 0) is None


def test_memory_retained_by_functions_counts_toward_the_limit(make_node: Any) -> None:
    node = make_node()
    node.server.config.lua_memory_max = LIMIT_BYTES
    keep = "function() while true do kept[#kept + 1] = ('x'):rep(1e5) .. #kept end end"
    node.ask("FUNCTION", "LOAD", f"#!lua name=lib\nlocal kept = {{}}\nredis.register_function('keep', {keep})")
    for _ in range(5):
        assert node.error("FCALL", "keep", 0).startswith("ERR not enough memory")
    node.ask("FUNCTION", "DELETE", "lib")
    node.ask("FUNCTION", "LOAD", "#!lua name=lib\nredis.register_function('f', function() return 'next' end)")
    assert node.ask("FCALL", "f", 0) == b"next"


@pytest.mark.parametrize(
    "script",
    [
        "local function f() return 1 + f() end return f()",
        "local t = setmetatable({}, {}) getmetatable(t).__index = function(_, k) return t[k .. 'x'] end return t.x",
        "local function f() return pcall(f) end return f()",
        "local function f() return ('x'):gsub('x', f) end return f()",
        "local function f() return coroutine.wrap(f)() end return f()",
        "local t = {} t.t = t return cjson.encode(t)",
        "return unpack({}, 1, 1e7)",
        "return unpack({}, -2147483648, 2147483647)",
        "return unpack({1, 2, 3}, -2, 2147483647)",
        "return unpack({}, 2147483648, 5)",
        "return unpack({1, 2, 3}, -2147483646)",
        "return unpack({}, 0/0, 1/0)",
        "return (''):find(('a*'):rep(200000))",
        "return (''):gsub(('a-'):rep(200000), 'x')",
        "return ('a'):match(('%s?'):rep(20) .. ('a*'):rep(20000))",
        "return ('x'):rep(0/0) .. ('x'):rep(-1/0)",
        "return struct.unpack(('b'):rep(9000), ('x'):rep(9000))",
        "return struct.pack(('x'):rep(1e8))",
        "return loadstring('return {' .. ('1,'):rep(1e8) .. '}')",
        "return math.random(2^60, 1/0)",
        "return cjson.encode({[2^60] = 1})",
        "cjson.encode_sparse_array(false, 0) return cjson.encode({[1e9] = 1})",
        "return cjson.decode(('['):rep(1e6))",
        "return cmsgpack.unpack(('\\145'):rep(1e6))",
        "return {verbatim_string = setmetatable({}, {__index = error})}",
        "return bit.lshift(1, -1/0)",
        "return bit.tohex(1, -2^31)",
        "error(setmetatable({}, {__index = error, __tostring = error}))",
        "error()",
        "return coroutine.wrap(function() return coroutine.yield(unpack({}, 1, 7000)) end)()",
        "return string.char(unpack({}, 1, 1e5))",
        "return cmsgpack.unpack('\\221\\255\\255\\255\\255')",
        "return struct.unpack('c2000000000', 'x')",
        "return struct.pack('!99999999999i', 1)",
        "return ('%99999999d'):format(1)",
        "return ('x'):rep(2^31)",
        "return loadstring(('('):rep(1e5) .. '1' .. (')'):rep(1e5))",
        "return loadstring('return ' .. ('-'):rep(1e5) .. '1')",
        "return redis.call('mget', unpack({}, 1, 1e6))",
    ],
)
def test_node_survives_deep_recursion_and_extreme_numbers(node: Any, script: str) -> None:
    node.ask("EVAL", script, 0)
    assert node.ask("EVAL", "return 'next'", 0) == b"next"


@pytest.mark.parametrize("names", [4, 10, 190])
def test_unsafe_vararg_functions_are_rejected(node: Any, names: int) -> None:
    """Lua 5.1 overflows its stack if such a function gets too few arguments."""
    parameters = ", ".join(f"p{number}" for number in range(names))
    text = f"return function({parameters}, ...) return ... end"
    reason = f"a function with '...' has {names} named parameters; the limit is 3"
    assert reason in node.error("EVAL", text, 0)
    assert node.ask("EVAL", f"return {{loadstring([[{text}]])}}", 0) == []
    assert node.ask("EVAL", f"return select(2, loadstring([[{text}]]))", 0).decode() == reason
    script = "local function f(a, b, c, ...) return {a, b, c, 'x', 1.5, true, #{...}, ...} end return f(1, 2, 3, 4)"
    assert node.ask("EVAL", script, 0) == [1, 2, 3, b"x", 1, 1, 1, 4]


def test_script_accepts_many_keys_and_arguments(node: Any) -> None:
    words = [f"a{number}" for number in range(20_000)]
    assert node.ask("EVAL", "return {#KEYS, #ARGV, KEYS[10000], ARGV[10000]}", 10_000, *words) == [
        10_000,
        10_000,
        b"a9999",
        b"a19999",
    ]


def test_oversized_shebang_is_rejected(node: Any) -> None:
    assert node.error("EVAL", f"#!lua flags={'no-writes,' * 3_000_000}\nreturn 1", 0) == "ERR Invalid script shebang"


def test_custom_error_codes_use_bounded_memory(node: Any) -> None:
    assert node.error("EVAL", "return redis.error_reply('MINE is fine')", 0) == "MINE is fine"
    for number in range(300):
        node.error("EVAL", "error({err = ARGV[1] .. ' text'})", 0, f"CODE{number}")
        node.error("EVAL", "error({err = ARGV[1]:rep(1000)})", 0, f"CODE{number}")
    errors = node.server.dispatcher.errors
    assert len(errors) <= 129
    assert max(map(len, errors)) < 32


def test_nothing_is_written_after_the_kill(killing_node: Any) -> None:
    """After a kill hits a coroutine, the main script must not continue until its next hook."""
    script = "coroutine.resume(coroutine.create(function() while true do end end)) return redis.call('set', 'k', 1)"
    assert KILLED in killing_node.error("EVAL", script, 0)
    assert killing_node.ask("EXISTS", "k") == 0


def test_script_that_has_written_cannot_be_killed(node: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    node.server.config.set({"busy-reply-threshold": "1"})
    other = node.connect()
    replies = []
    monkeypatch.setattr(
        Reactor, "serve_others", lambda reactor, busy: replies.append(node.run(b"SCRIPT", b"KILL", client=other))
    )
    assert node.ask("EVAL", "redis.call('set', 'k', 1) for i = 1, 3e6 do end return 'done'", 0) == b"done"
    assert replies
    assert {reply.partition(b" ")[0] for reply in replies} == {b"-UNKILLABLE"}
