"""EVAL and SCRIPT: the effects of a script's commands, and the script cache."""

import hashlib
from typing import Any

import pytest
from pyredis_cluster.node.scripting import scripts


def sha1(script: str) -> str:
    return hashlib.sha1(script.encode()).hexdigest()


# -- Effects


def test_rejected_call_retains_no_traceback(node: Any) -> None:
    node.server.replication.follow("127.0.0.1", 1, connect=False)
    assert node.ask("EVAL", "for i = 1, 3 do redis.pcall('set', 'k', i) end return redis.pcall('set', 'k', 4).err", 0)
    dispatcher = node.server.dispatcher
    rejection = dispatcher.check_admission(node.client, node.server.table.get(b"set"), [b"SET", b"k", b"v"])
    assert rejection.__traceback__ is None


def test_script_writes_replicate_as_one_transaction(node: Any) -> None:
    recorded = node.recorder.commands
    node.ask("EVAL", "redis.call('set', 'a', 1) redis.call('get', 'a') redis.call('incr', 'a')", 0)
    assert recorded == [[b"MULTI"], [b"set", b"a", b"1"], [b"incr", b"a"], [b"EXEC"]]


def test_one_write_needs_no_transaction(node: Any) -> None:
    node.ask("EVAL", "return redis.call('incr', KEYS[1])", 1, "a")
    assert node.recorder.commands == [[b"incr", b"a"]]


def test_a_script_in_a_transaction_is_part_of_it(node: Any) -> None:
    for command in (["MULTI"], ["SET", "a", 1], ["EVAL", "redis.call('incr', 'a') return redis.call('incr', 'a')", 0]):
        node.ask(*command)
    assert node.ask("EXEC") == [b"OK", 3]
    assert node.recorder.commands == [
        [b"MULTI"],
        [b"SET", b"a", b"1"],
        [b"incr", b"a"],
        [b"incr", b"a"],
        [b"EXEC"],
    ]


def test_writes_before_a_script_error_are_kept(node: Any) -> None:
    assert "half way" in node.error("EVAL", "redis.call('set', 'a', 1) error('half way')", 0)
    assert node.ask("GET", "a") == b"1"
    assert node.propagated() == [[b"set", b"a", b"1"]]


def test_set_repl_none_suppresses_replication(node: Any) -> None:
    node.ask("EVAL", "redis.set_repl(redis.REPL_NONE) redis.call('set', 'here', 1)", 0)
    node.ask("EVAL", "redis.call('set', 'everywhere', 1)", 0)
    assert node.propagated() == [[b"set", b"everywhere", b"1"]]


def test_set_repl_aof_is_rejected_rather_than_losing_the_write(node: Any) -> None:
    assert "not supported" in node.error("EVAL", "redis.set_repl(redis.REPL_AOF) redis.call('set', 'k', 1)", 0)
    assert node.ask("GET", "k") is None


def test_script_write_invalidates_watch_but_read_does_not(node: Any) -> None:
    other = node.connect()
    for script, committed in (("redis.call('get', 'k')", True), ("redis.call('set', 'k', 1)", False)):
        node.ask("WATCH", "k")
        node.ask("EVAL", script, 0, client=other)
        node.ask("MULTI")
        assert (node.ask("EXEC") is not None) is committed


def test_no_key_expires_during_a_script(node: Any) -> None:
    node.ask("SET", "k", "v", "PX", 5)
    wait = "local t = redis.call('time')[2] for i = 1, 1e6 do end"
    script = f"{wait} return {{redis.call('get', 'k'), t == redis.call('time')[2]}}"
    assert node.ask("EVAL", script, 0) == [b"v", 1]


@pytest.mark.allow_internal_errors("closed epoll")
def test_node_is_not_left_busy_by_an_error_while_it_serves_others(node: Any) -> None:
    node.ask("CONFIG", "SET", "busy-reply-threshold", 1)
    node.server.reactor._poller.close()
    node.ask("EVAL", "for i = 1, 1e7 do end", 0)
    assert node.ask("SET", "k", "v") == b"OK"


def test_blocked_client_is_served_after_the_script(node: Any) -> None:
    waiting = node.connect()
    assert node.run(b"BLPOP", b"l", b"0", client=waiting) == b""
    assert node.ask("EVAL", "redis.call('rpush', 'l', 1, 2) return redis.call('llen', 'l')", 0) == 2
    assert waiting.out == b"*2\r\n$1\r\nl\r\n$1\r\n1\r\n"


def test_a_script_selects_a_database_for_itself_only(node: Any) -> None:
    node.ask("EVAL", "redis.call('select', 3) redis.call('set', 'k', 1)", 0)
    assert node.ask("GET", "k") is None
    node.ask("SELECT", 3)
    assert node.ask("GET", "k") == b"1"


def test_setresp_ends_with_the_script(node: Any) -> None:
    node.ask("HSET", "h", "f", 1)
    assert node.ask("EVAL", "redis.setresp(3) return redis.call('hgetall', 'h').map.f", 0) == b"1"
    assert node.ask("EVAL", "return redis.call('hgetall', 'h')", 0) == [b"f", b"1"]


# -- Admission


def test_read_only_scripts_cannot_write(node: Any) -> None:
    assert node.ask("EVAL_RO", "return redis.call('exists', 'k')", 0) == 0
    rejection = "Write commands are not allowed from read-only scripts"
    assert rejection in node.error("EVAL_RO", "redis.call('incr', 'k')", 0)
    assert rejection in node.error("EVAL", "#!lua flags=no-writes\nredis.call('incr', 'k')", 0)
    assert "with write flag using *_ro command" in node.error("EVAL_RO", "#!lua\nreturn 1", 0)


@pytest.mark.parametrize(
    ("script", "reason"),
    [
        ("#!lua", "Invalid script shebang"),
        ("#!python\nreturn 1", "Unexpected engine in script shebang: #!python"),
        ("#!lua flags=no-writes,nosuch\nreturn 1", "Unexpected flag in script shebang: nosuch"),
        ("#!lua other=1\nreturn 1", "Unknown lua shebang option: other=1"),
        ("return +", "Error compiling script (new function): user_script:1: unexpected symbol near '+'"),
    ],
)
def test_invalid_scripts_are_rejected(node: Any, script: str, reason: str) -> None:
    assert node.error("EVAL", script, 0) == f"ERR {reason}"
    assert node.error("SCRIPT", "LOAD", script) == f"ERR {reason}"


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        (["x"], "value is not an integer or out of range"),
        ([1], "Number of keys can't be greater than number of args"),
        ([-1], "Number of keys can't be negative"),
    ],
)
def test_the_number_of_keys_is_checked(node: Any, arguments: list[object], reason: str) -> None:
    assert node.error("EVAL", "return 1", *arguments) == f"ERR {reason}"


def test_replica_rejects_scripts_that_may_write(node: Any) -> None:
    node.server.replication.follow("127.0.0.1", 1, connect=False)
    assert node.ask("EVAL", "#!lua flags=no-writes,allow-stale\nreturn 1", 0) == 1
    assert node.error("EVAL", "#!lua flags=allow-stale\nreturn 1", 0).startswith("READONLY ")
    assert "READONLY " in node.error("EVAL", "return redis.call('set', 'k', 1)", 0)


# -- The script cache


def test_scripts_are_found_by_their_digest(node: Any) -> None:
    script = "return ARGV[1]"
    assert node.error("EVALSHA", sha1(script), 0).startswith("NOSCRIPT ")
    assert node.ask("SCRIPT", "LOAD", script) == sha1(script).encode()
    assert node.ask("EVALSHA", sha1(script).upper(), 0, "x") == b"x"
    assert node.ask("SCRIPT", "EXISTS", sha1(script), "0" * 40) == [1, 0]
    assert node.ask("SCRIPT", "SHOW", sha1(script)) == script.encode()
    assert node.ask("SCRIPT", "FLUSH") == b"OK"
    assert node.error("EVALSHA", sha1(script), 0).startswith("NOSCRIPT ")


def test_cache_evicts_least_recently_used_eval_scripts_only(node: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scripts, "EVAL_SCRIPTS_MAX", 3)
    node.ask("SCRIPT", "LOAD", "return 'loaded'")
    for number in (1, 2, 3, 1, 4):
        node.ask("EVAL", f"return {number}", 0)
    kept = ["return 'loaded'", "return 1", "return 2", "return 3", "return 4"]
    assert node.ask("SCRIPT", "EXISTS", *map(sha1, kept)) == [1, 1, 0, 1, 1]
    assert b"evicted_scripts:1\r\n" in node.ask("INFO", "stats")


def test_error_code_cannot_forge_a_line_of_info(node: Any) -> None:
    for text in (b"\v", b"\f", b"\x1c", b"\xff", "\x85".encode(), "\u2028".encode()):
        node.error("EVAL", "return {err=ARGV[1]}", 0, b"x%brole y" % text)
    lines = node.ask("INFO", "errorstats").decode().splitlines()
    assert all(line.startswith("errorstat_") for line in lines[1:])


def test_failures_are_counted_once(node: Any) -> None:
    node.ask("CONFIG", "RESETSTAT")
    node.ask("LPUSH", "l", 1)
    node.error("EVAL", "return redis.call('incr', 'l')", 0)
    assert b"errorstat_WRONGTYPE:count=1" in node.ask("INFO", "errorstats")
    assert b"failed_calls=1" in node.ask("INFO", "commandstats").partition(b"cmdstat_incr")[2]


@pytest.mark.parametrize(
    ("number", "text"),
    [
        ("1e16", b"10000000000000000"),
        ("2^60", b"1152921504606846976"),
        ("-2^62", b"-4611686018427387904"),
        ("2^63", b"9223372036854776000"),
        ("1e21", b"1e+21"),
    ],
)
def test_large_numbers_are_formatted_as_in_redis(node: Any, number: str, text: bytes) -> None:
    assert node.ask("EVAL", f"return redis.call('echo', {number})", 0) == text
    assert node.ask("EVAL", f"return {{double = {number}}}", 0) == text


def test_table_keyed_by_timestamps_is_encoded_as_a_json_object(node: Any) -> None:
    assert node.ask("EVAL", "return cjson.encode({[1700000000000] = 1})", 0) == b'{"1700000000000":1}'


def test_incrby_accepts_a_lua_number_above_2_to_the_53(node: Any) -> None:
    assert node.ask("EVAL", "return redis.call('incrby', 'n', 1e16)", 0) == 10**16


def test_negative_zero_keeps_its_sign_only_in_a_double_reply(node: Any) -> None:
    assert node.ask("EVAL", "local zero = -1 / math.huge return {{double = zero}, redis.call('echo', zero)}", 0) == [
        b"-0",
        b"0",
    ]


@pytest.mark.parametrize("script", ["redis.call('select', 99)", "return redis.pcall('select', 99)", "error('x')"])
def test_failed_script_counts_as_a_failed_call_and_one_error(node: Any, script: str) -> None:
    node.error("EVAL", script, 0)
    assert b"failed_calls=1" in node.ask("INFO", "commandstats").partition(b"cmdstat_eval:")[2].splitlines()[0]
    assert b"total_error_replies:1\r\n" in node.ask("INFO", "stats")


def test_write_from_a_read_only_script_counts_as_a_rejected_call(node: Any) -> None:
    node.error("EVAL_RO", "redis.call('set', 'k', 1)", 0)
    assert b"rejected_calls=1" in node.ask("INFO", "commandstats").partition(b"cmdstat_set:")[2].splitlines()[0]
