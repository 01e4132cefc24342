"""Scripts behave the same whether their calls go through the C extension or through lupa."""

import gc
import re
import sys
from typing import Any

import pytest
from pyredis_cluster.client.protocol.resp import encode_commands
from pyredis_cluster.gossip.model.slots import key_slot

from tests.bench.inprocess import in_process_node

from .pure_python import python_methods

pytestmark = pytest.mark.c_extension

BLOCKS_MAX = 1000
"""The allowed growth over 2,000 runs. A leak would add at least one block per run; latency histograms add a few."""

PREPARE = """
redis.call('flushall')
redis.call('rpush', 'list', 'a', '', 'b\\0c', 4)
redis.call('hset', 'hash', 'f', 'v', 'g', '2')
redis.call('zadd', 'zset', 1.5, 'a', 2, 'b')
redis.call('set', 'text', 'a\\0b\\r\\nc')
redis.call('xadd', 'stream', '1-1', 'f', 'v')
"""

DESCRIBE = """
local function describe(value, depth)
    if type(value) ~= 'table' then return type(value) .. ' ' .. tostring(value) end
    local names, parts = {}, {}
    for name in pairs(value) do names[#names + 1] = name end
    table.sort(names, function(a, b) return tostring(a) < tostring(b) end)
    for _, name in ipairs(names) do parts[#parts + 1] = tostring(name) .. '=' .. describe(value[name]) end
    return '{' .. table.concat(parts, ',') .. '}'
end
"""

CALLS = [
    "'get', 'text'",
    "'get', 'missing'",
    "'set', 'k', 12",
    "'set', 'k', 1.5",
    "'set', 'k', 1e15",
    "'set', 'k', 2^53",
    "'set', 'k', 2^53 + 2",
    "'set', 'k', -2^63",
    "'set', 'k', 0/0",
    "'set', 'k', -0",
    "'set', 'k', 'x', 'get'",
    "'mget', 'text', 'missing', 'list'",
    "'lrange', 'list', 0, -1",
    "'lrange', 'missing', 0, -1",
    "'hgetall', 'hash'",
    "'zrange', 'zset', 0, -1, 'withscores'",
    "'xrange', 'stream', '-', '+'",
    "'incr', 'text'",
    "'incrby', 'k', '9007199254740993'",
    "'incrby', 'k', '9223372036854775807'",
    "'incrby', 'k', '-9223372036854775808'",
    "'get'",
    "'nosuch'",
    "'subscribe', 'a'",
    "'set', 'k', true",
    "'set', 'k', {}",
    "'set', 'k', nil",
    "",
    "{}",
    "12",
    "'ping'",
    "'PING', 'a'",
    "'command', 'info', 'get'",
    "'geopos', 'missing', 'a'",
    "'function', 'stats'",
    "'eval', 'return 1', 0",
    "'blpop', 'missing', 0",
    "'client', 'list'",
    "unpack({'del', 'a', 'b', 'c'})",
    "'set', setmetatable({}, {__tostring = function() return 'k' end}), 'v'",
]

SCRIPTS = [
    "return 1.9",
    "return -2^63",
    "return 2^63",
    "return 0/0",
    "return 'a\\0b'",
    "return ''",
    "return",
    "return true",
    "return false",
    "return {}",
    "return {1, 2, 'a', {3, {4, {5, {6, {7, {8, {9}}}}}}}}",
    "return {1, nil, 3}",
    "return {1, 2, nil}",
    "return {1, false, 3, true}",
    "return {[1] = 1, [2] = 2, [4] = 4}",
    "return {[2] = 2}",
    "return {1, 2, x = 3}",
    "return {1.5, 'x', 2^53, -1}",
    "return {ok = 'fine'}",
    "return {err = 'ERR no'}",
    "return {err = 'no'}",
    "return {{err = 'ERR no'}, {ok = 'fine'}}",
    "return {double = 1.5}",
    "return {map = {a = 1}}",
    "return setmetatable({1, 2}, {__index = function() return 3 end})",
    "return setmetatable({}, {__index = {1, 2, 3}})",
    "return redis",
    "return print",
    "return ('x'):rep(20000)",
    "return {('x'):rep(20000), 1}",
    "local t = {} for i = 1, 3000 do t[i] = i end return t",
    "local t = {} for i = 10, 1, -1 do t[i] = i end return t",
    "return {KEYS[1], KEYS[2], ARGV[1], ARGV[2], #KEYS, #ARGV}",
    "KEYS[1] = 'changed' return KEYS[1]",
    "return redis.call('ping')",
    "return redis.call('nosuch')",
    "return redis.pcall('nosuch')",
    "return {redis.pcall('nosuch')}",
    "redis.call('incr', 'text')",
    "return redis.pcall('incr', 'text')",
    "\n\nredis.call('incr', 'text')\n\n",
    "local ok, problem = pcall(redis.call, 'nosuch') return {ok and 1 or 0, tostring(problem)}",
    "local function f(n) if n == 0 then redis.call('nosuch') end pcall(f, n - 1) error({err = 'E ' .. n}) end f(50)",
    "local function f(n) if n == 0 then return redis.call('get', 'text') end return (f(n - 1)) end return f(150)",
    "local function f() return select(2, pcall(f)) end return type(f())",
    "return coroutine.wrap(function() return redis.call('lrange', 'list', 0, -1) end)()",
    "return coroutine.wrap(function() return redis.call('nosuch') end)()",
    "return {coroutine.resume(coroutine.create(function() redis.call('nosuch') end))}",
    "local c = coroutine.wrap(function() coroutine.yield(redis.call('incr', 'n')) return 5 end) return c() + c()",
    "return coroutine.wrap(redis.call)('ping')",
    "local t = {'b', 'a'} table.sort(t, function(a, b) redis.call('ping') return a < b end) return t",
    "return (('abc'):gsub('.', function(c) return redis.call('echo', c .. c) end))",
    "redis.setresp(3) return redis.call('hgetall', 'hash')",
    "redis.setresp(3) return {true, false, redis.call('get', 'missing') == nil}",
    "redis.setresp(3) return redis.call('zscore', 'zset', 'a')",
    "return redis.call('hgetall', 'hash')",
    "local args = {} for i = 1, 4000 do args[i] = i end return redis.call('rpush', 'long', unpack(args))",
    "local args = {} for i = 1, 900 do args[i] = i end return redis.call('rpush', 'long', unpack(args))",
    "redis.call('set', 'huge', ('x'):rep(3000000)) return #redis.call('get', 'huge')",
    "redis.call('set', 'huge', ('x'):rep(3000000)) return #redis.call('mget', 'huge', 'huge')[2]",
    "for i = 1, 60 do redis.call('rpush', 'many', ('x'):rep(30000)) end return #redis.call('lrange', 'many', 0, -1)",
    "redis.call = 1",
    "return rawequal(redis.call, redis.call) and type(redis.call)",
    "error('plain')",
    "error({err = 'MY error'})",
    "error({})",
    "error(nil)",
    "return nosuch",
    "redis.set_repl(9)",
    "redis.call('set', 'a', 1) error('half way')",
]


@pytest.fixture(scope="module")
def shared(make_node: Any) -> Any:
    """Share one node, because creating an interpreter is slow. Each script starts with FLUSHALL."""
    return make_node()


def outcome(node: Any, script: str) -> tuple[list[bytes], list[list[bytes]], bytes]:
    """Return the RESP2 and RESP3 replies with volatile parts masked, the journal, and the dataset digest."""
    node.recorder.commands.clear()
    replies = []
    for version in ("2", "3"):
        node.ask("HELLO", version)
        node.ask("EVAL", PREPARE, 0)
        reply = node.run(b"EVAL", script.encode(), b"2", b"k1", b"k2", b"a1", b"a2")
        replies.append(re.sub(rb"0x[0-9a-f]+|(age|id|idle|tot-\w+|qbuf\S*|rb.)=\d+", b"-", reply))
    return replies, [*node.recorder.commands], node.run(b"DEBUG", b"DIGEST")


def assert_alike(node: Any, script: str) -> None:
    with_c = outcome(node, script)
    with python_methods():
        assert outcome(node, script) == with_c


@pytest.mark.parametrize("arguments", CALLS)
def test_redis_call_results_match(shared: Any, arguments: str) -> None:
    assert_alike(shared, f"{DESCRIBE} return describe({{redis.pcall({arguments})}})")
    assert_alike(shared, f"return redis.call({arguments})")


@pytest.mark.parametrize("script", SCRIPTS)
def test_script_results_match(shared: Any, script: str) -> None:
    assert_alike(shared, script)


LIBRARY = b"""#!lua name=slots
local function set(keys, arguments)
    for _, name in ipairs(arguments) do redis.call('incr', name) end
    return redis.call('mget', unpack(arguments))
end
redis.register_function('one', set)
redis.register_function{function_name = 'any', callback = set, flags = {'allow-cross-slot-keys'}}
"""

REQUESTS = [
    [b"FCALL", b"one", b"1", b"{a}1", b"{a}1", b"{a}2"],
    [b"FCALL", b"one", b"0", b"{a}1", b"{a}2"],
    [b"FCALL", b"one", b"1", b"{a}1", b"{b}1"],
    [b"FCALL", b"one", b"0", b"{a}1", b"{b}1"],
    [b"FCALL", b"one", b"2", b"{a}1", b"{b}1", b"{a}1"],
    [b"FCALL", b"any", b"1", b"{a}1", b"{a}1", b"{b}1"],
    [b"FCALL_RO", b"one", b"1", b"{a}1", b"{a}1"],
    [b"EVAL", b"return redis.call('incr', ARGV[1])", b"1", b"{a}1", b"{b}1"],
    [b"EVAL", b"return redis.call('incr', ARGV[1])", b"0", b"{b}1"],
    [b"EVAL", b"return redis.call('incr', ARGV[1])", b"01", b"{a}1", b"{b}1"],
    [b"EVAL", b"return redis.call('incr', ARGV[1])", b"2", b"{a}1"],
    [b"EVAL", b"return redis.call('incr', ARGV[1])", b"-1", b"{a}1"],
    [b"EVAL", b"return redis.call('incr', KEYS[1])", b"1", b"elsewhere"],
    [b"EVAL", b"return redis.call('incr', ARGV[1])", b"1", b"{a}1", b"elsewhere"],
    [b"EVAL", b"#!lua\nreturn redis.call('incr', ARGV[1])", b"1", b"{a}1", b"{b}1"],
    [b"EVAL", b"return redis.call('mget', ARGV[1], ARGV[2])", b"1", b"{a}1", b"{a}1", b"{b}1"],
]


def test_slot_checks_in_scripts_match() -> None:
    with in_process_node(cluster_require_full_coverage="no") as node:
        slot = b"%d" % key_slot(b"elsewhere")
        node.exchange(encode_commands([[b"CLUSTER", b"DELSLOTS", slot], [b"FUNCTION", b"LOAD", LIBRARY]]))

        def replies() -> list[bytes]:
            return [node.exchange(encode_commands([request])) for request in [[b"FLUSHALL"], *REQUESTS]]

        with_c = replies()
        with python_methods():
            assert replies() == with_c


def test_scripts_do_not_leak(node: Any) -> None:
    scripts = ["return redis.call('incr', KEYS[1])", "return {redis.pcall('nosuch'), KEYS[1]}", "error('no')"]

    def run(rounds: int) -> int:
        for _ in range(rounds):
            for script in scripts:
                node.run(b"EVAL", script.encode(), b"1", b"k", b"argument")
        node.recorder.commands.clear()
        gc.collect()
        return sys.getallocatedblocks()

    node.run(b"CONFIG", b"SET", b"slowlog-log-slower-than", b"-1")  # It would fill up on a busy machine.
    before = run(200)
    assert run(2000) - before < BLOCKS_MAX
