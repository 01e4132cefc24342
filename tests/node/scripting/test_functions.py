"""Function libraries load atomically and are part of the dataset."""

from typing import Any

import pytest
from pyredis_cluster.node.storage.codecs import rdb
from pyredis_cluster.node.storage.types.payload import seal


def library(name: str = "lib", function: str = "f", body: str = "return 'hello'", flags: str = "") -> str:
    callback = f"function(keys, args) {body} end"
    fields = f"function_name='{function}', callback={callback}, flags={{{flags}}}"
    return f"#!lua name={name}\nredis.register_function{{{fields}}}"


def test_a_function_gets_keys_and_arguments(node: Any) -> None:
    assert node.ask("FUNCTION", "LOAD", library(body="return {keys[1], args[1], #keys, #args}")) == b"lib"
    assert node.ask("FCALL", "f", 1, "k", "a", "b") == [b"k", b"a", 1, 2]
    assert node.error("FCALL", "nosuch", 0) == "ERR Function not found"


@pytest.mark.parametrize(
    ("code", "reason"),
    [
        ("return 1", "Missing library metadata"),
        ("#!lua name=lib", "Invalid library metadata"),
        ("#!lua\nreturn 1", "Library name was not given"),
        ("#!lua name=a-b\nreturn 1", "Library names can only contain letters, numbers, or underscores(_)"),
        ("#!js name=lib\nreturn 1", "Engine 'js' not found"),
        ("#!lua name=lib\nreturn 1", "No functions registered"),
        ("#!lua name=lib\nreturn +", "Error compiling function: "),
        ("#!lua name=lib\nerror('at load')", "Error registering functions: "),
        ("#!lua name=lib\nredis.call('set', 'k', 1)", "Error registering functions: "),
        (library(flags="'nosuch'"), "Error registering functions: ERR unknown flag given"),
        (library() + "\n" + library().partition("\n")[2], "Function already exists in the library"),
        ("#!lua name=lib\nwhile true do end", "FUNCTION LOAD timeout"),
    ],
)
def test_failed_load_changes_nothing(node: Any, code: str, reason: str) -> None:
    assert reason in node.error("FUNCTION", "LOAD", code)
    assert node.ask("FUNCTION", "LIST") == []
    assert node.propagated() == []


def test_a_library_is_replaced_only_when_asked(node: Any) -> None:
    node.ask("FUNCTION", "LOAD", library())
    assert node.error("FUNCTION", "LOAD", library()) == "ERR Library 'lib' already exists"
    assert node.error("FUNCTION", "LOAD", library("other")) == "ERR Function f already exists"
    assert "No functions" in node.error("FUNCTION", "LOAD", "REPLACE", "#!lua name=lib\nreturn 1")
    assert node.ask("FCALL", "f", 0) == b"hello"
    node.ask("FUNCTION", "LOAD", "REPLACE", library(function="g"))
    assert node.error("FCALL", "f", 0) == "ERR Function not found"
    assert node.ask("FCALL", "g", 0) == b"hello"


def test_list_shows_libraries(node: Any) -> None:
    node.ask("FUNCTION", "LOAD", library(flags="'no-writes'"))
    node.ask("FUNCTION", "LOAD", library("second", "s"))
    listed = node.ask("FUNCTION", "LIST", "LIBRARYNAME", "li*", "WITHCODE")
    functions = [[b"name", b"f", b"description", None, b"flags", [b"no-writes"]]]
    code = library(flags="'no-writes'").encode()
    assert listed == [[b"library_name", b"lib", b"engine", b"LUA", b"functions", functions, b"library_code", code]]
    assert len(node.ask("FUNCTION", "LIST")) == 2


def test_dump_and_restore(node: Any, make_node: Any) -> None:
    node.ask("FUNCTION", "LOAD", library())
    payload = node.ask("FUNCTION", "DUMP")
    other = make_node()
    assert other.ask("FUNCTION", "RESTORE", payload) == b"OK"
    assert other.ask("FCALL", "f", 0) == b"hello"
    assert other.error("FUNCTION", "RESTORE", payload) == "ERR Library lib already exists"
    assert other.ask("FUNCTION", "RESTORE", payload, "REPLACE") == b"OK"
    other.ask("FUNCTION", "LOAD", library("second", "s"))
    assert other.ask("FUNCTION", "RESTORE", payload, "FLUSH") == b"OK"
    assert len(other.ask("FUNCTION", "LIST")) == 1
    assert other.error("FUNCTION", "RESTORE", payload[:-1] + b"x") == "ERR DUMP payload version or checksum are wrong"


def test_a_restore_that_fails_changes_nothing(node: Any, make_node: Any) -> None:
    source = make_node()
    source.ask("FUNCTION", "LOAD", library("a", "a"))
    source.ask("FUNCTION", "LOAD", library("b", "f"))
    node.ask("FUNCTION", "LOAD", library("lib", "f"))
    assert node.error("FUNCTION", "RESTORE", source.ask("FUNCTION", "DUMP")) == "ERR Function f already exists"
    assert [entry[1] for entry in node.ask("FUNCTION", "LIST")] == [b"lib"]


def test_functions_reach_replicas_and_survive_flushall(node: Any) -> None:
    node.ask("FUNCTION", "LOAD", library())
    node.ask("FLUSHALL")
    node.ask("FUNCTION", "DELETE", "lib")
    words = [[word.upper() for word in command[:2]] for command in node.propagated()]
    assert words == [[b"FUNCTION", b"LOAD"], [b"FLUSHALL"], [b"FUNCTION", b"DELETE"]]


def test_fcall_ro_runs_only_no_writes_functions(node: Any) -> None:
    node.ask("FUNCTION", "LOAD", library("a", "writes", "return redis.call('incr', keys[1])"))
    node.ask("FUNCTION", "LOAD", library("b", "reads", "return redis.call('get', keys[1])", "'no-writes'"))
    assert node.ask("FCALL", "writes", 1, "k") == 1
    assert node.ask("FCALL_RO", "reads", 1, "k") == b"1"
    assert "with write flag using *_ro command" in node.error("FCALL_RO", "writes", 1, "k")


def test_function_stats_counts_libraries_and_functions(node: Any) -> None:
    node.ask("FUNCTION", "LOAD", library())
    counts = [b"LUA", [b"libraries_count", 1, b"functions_count", 1]]
    assert node.ask("FUNCTION", "STATS") == [b"running_script", None, b"engines", counts]
    assert node.error("FUNCTION", "KILL") == "NOTBUSY No scripts in execution right now."


@pytest.mark.parametrize("policy", ["APPEND", "REPLACE", "FLUSH"])
@pytest.mark.parametrize(("second", "duplicate"), [(("b", "F"), "Function F"), (("a", "g"), "Library 'a'")])
def test_restore_rejects_duplicate_names_in_an_applications_payload(
    node: Any, policy: str, second: tuple[str, str], duplicate: str
) -> None:
    node.ask("ACL", "SETUSER", "default", "-@admin", "-@dangerous")
    node.ask("FUNCTION", "LOAD", library("old", "old"))
    before = node.ask("FUNCTION", "DUMP")
    codes = library("a", "f"), library(*second)
    payload = seal(b"".join(bytes([rdb.OPCODE_FUNCTION2]) + rdb.encode_string(code.encode()) for code in codes))
    assert node.error("FUNCTION", "RESTORE", payload, policy) == f"ERR {duplicate} already exists"
    assert node.ask("FUNCTION", "DUMP") == before


@pytest.mark.parametrize(
    "name",
    ["table.concat", *(f"string.{each}" for each in ("find", "match", "gmatch", "gsub", "lower", "upper", "reverse"))],
)
def test_argument_error_names_the_wrapped_function(node: Any, name: str) -> None:
    assert f"bad argument #1 to '{name.partition('.')[2]}'" in node.error("EVAL", f"return {name}(nil, 'a', 'b')", 0)
