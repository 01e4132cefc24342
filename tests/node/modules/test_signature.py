"""A function's signature determines its command's arity, parsing, keys and documentation."""

from collections.abc import Callable
from typing import Annotated, Any, Literal

import pytest
from pyredis_cluster.modules import OK, CommandError, Context, Counted, Key, Module, Status, WritableKey

from tests.support.node import Node

module = Module("signatures")


def show(*values: Any) -> str:
    def plain(value: Any) -> Any:
        return (
            value.name
            if isinstance(value, Key)
            else type(value)(map(plain, value))
            if type(value) in (list, tuple)
            else value
        )

    return " ".join(repr(plain(value)) for value in values)


def parse_even(arg: bytes) -> int:
    if int(arg) % 2:
        raise CommandError("odd")
    return int(arg)


@module.command("t.scalars")
def scalars(key: Key, raw: bytes, text: str, number: int, fraction: float = 0.5) -> str:
    return show(key, raw, text, number, fraction)


@module.command("t.options")
def options(
    key: WritableKey,
    *,
    mode: Literal["nx", "xx"] | None = None,
    keep_ttl: bool = False,
    limit: tuple[int, int] | None = None,
    from_: Annotated[int, parse_even] = 0,
) -> str:
    return show(key, mode, keep_ttl, limit, from_)


@module.command("t.mget")
def mget(context: Context, keys: list[Key], path: str) -> str:
    return show(keys, path)


@module.command("t.mset")
def mset(entries: list[tuple[WritableKey, int]]) -> str:
    return show(entries)


@module.command("t.merge")
def merge(destination: WritableKey, sources: Counted[Key], *, weights: list[int] | None = None) -> str:
    return show(destination, sources, weights)


@module.command("t.insert")
def insert(key: Key, *, quiet: bool = False, items: list[bytes]) -> str:
    return show(key, quiet, items)


@module.command("t.paths")
def paths(key: Key, *paths: bytes, indent: str = "") -> str:
    return show(key, paths, indent)


@module.command("t.sub one")
def subcommand(key: Key, unit: Literal["km", "mi"], size: tuple[int, float] = (1, 2.0)) -> str:
    return show(key, unit, size)


@module.command("t.replies")
def replies() -> list[Any]:
    return [None, True, -1, 1 << 63, 1.5, b"b", "é", OK, Status("a\r\nb"), (), {1}, {"k": 2}, CommandError("no")]


@pytest.fixture
def node() -> Node:
    return Node(__name__)


ARITY, SYNTAX = "ERR wrong number of arguments", "ERR syntax error"


@pytest.mark.parametrize(
    ("request_", "expected"),
    [
        ("scalars k a b 1", "b'k' b'a' 'b' 1 0.5"),
        ("scalars k a b -1 2", "b'k' b'a' 'b' -1 2.0"),
        ("scalars k a b", ARITY),
        ("scalars k a b 1 2 3", ARITY),
        ("scalars k a b 1.0", "ERR value is not an integer"),
        ("scalars k a b 1 nan", "ERR value is not a valid float"),
        ("options k", "b'k' None False None 0"),
        ("options k from 2 Keep-TTL limit 3 4 xx", "b'k' 'xx' True (3, 4) 2"),
        ("options nx NX nx", "b'nx' 'nx' False None 0"),
        ("options k NX XX", SYNTAX),
        ("options k LIMIT 1", ARITY),
        ("options k FROM", ARITY),
        ("options k FROM 1", "ERR odd"),
        ("options k other", SYNTAX),
        ("mget a b $", "[b'a', b'b'] '$'"),
        ("mget $", ARITY),
        ("mset a 1 b 2", "[(b'a', 1), (b'b', 2)]"),
        ("mset a 1 b", ARITY),
        ("merge d 2 a weights", "b'd' [b'a', b'weights'] None"),
        ("merge d 1 a WEIGHTS 1 2", "b'd' [b'a'] [1, 2]"),
        ("merge d 1 a WEIGHTS", ARITY),
        ("merge d 1 a b", SYNTAX),
        ("merge d 2 a", ARITY),
        ("merge d 0 a", ARITY),
        ("merge d -1 a", ARITY),
        ("insert k QUIET ITEMS quiet items", "b'k' True [b'quiet', b'items']"),
        ("insert k QUIET QUIET", SYNTAX),
        ("paths k", "b'k' () ''"),
        ("paths k a", "b'k' (b'a',) ''"),
        ("paths k INDENT", ARITY),
        ("paths k a INDENT indent b", "b'k' (b'a', b'b') 'indent'"),
        ("sub one k KM", "b'k' 'km' (1, 2.0)"),
        ("sub ONE k mi 3 4", "b'k' 'mi' (3, 4.0)"),
        ("sub one k mi 3", ARITY),
        ("sub one k ft", SYNTAX),
    ],
)
def test_arguments_are_parsed(node: Node, request_: str, expected: str) -> None:
    reply = node.ask(*f"t.{request_}".split())
    assert reply.decode() == expected if isinstance(reply, bytes) else str(reply).startswith(expected)


@pytest.mark.parametrize(
    ("request_", "keys", "arity", "syntax"),
    [
        ("scalars k a b 1", "k", -5, "SCALARS key raw text number [fraction]"),
        ("options k NX", "k", -2, "OPTIONS key [NX | XX] [KEEP-TTL] [LIMIT limit-1 limit-2] [FROM from]"),
        ("mget a b $", "a b", -3, "MGET keys [keys ...] path"),
        ("mset a 1 b 2", "a b", -3, "MSET entries-1 entries-2 [entries-1 entries-2 ...]"),
        ("merge d 2 a b WEIGHTS 1", "d a b", -4, "MERGE destination numkeys sources [sources ...] [WEIGHTS weights"),
        ("insert k ITEMS a", "k", -4, "INSERT key [QUIET] ITEMS items [items ...]"),
        ("sub one k km", "k", -4, "SUB ONE key <KM | MI> [size-1 size-2]"),
    ],
)
def test_keys_arity_and_syntax_are_derived(node: Node, request_: str, keys: str, arity: int, syntax: str) -> None:
    args = f"t.{request_}".encode().split()
    assert node.ask("COMMAND", "GETKEYS", *args) == keys.encode().split()
    command = node.server.table.resolve(args)
    assert command.arity == arity
    assert command.syntax.startswith(f"T.{syntax}")


def test_command_docs_has_the_types(node: Node) -> None:
    node.ask("HELLO", 3)
    docs = node.ask("COMMAND", "DOCS", "t.scalars")[b"t.scalars"]
    assert (docs[b"group"], docs[b"module"]) == (b"module", b"signatures")
    assert [each[b"type"] for each in docs[b"arguments"]] == [b"key", b"string", b"string", b"integer", b"double"]


def test_return_values_are_encoded_for_each_protocol(node: Node) -> None:
    big, tail = b"9223372036854775808\r\n", b"$1\r\nb\r\n$2\r\n\xc3\xa9\r\n+OK\r\n+a  b\r\n*0\r\n"
    assert node.run(b"t.replies") == (
        b"*13\r\n$-1\r\n:1\r\n:-1\r\n$19\r\n%b$3\r\n1.5\r\n%b*1\r\n:1\r\n*2\r\n$1\r\nk\r\n:2\r\n-ERR no\r\n"
        % (big, tail)
    )
    node.ask("HELLO", 3)
    assert node.run(b"t.replies") == (
        b"*13\r\n_\r\n#t\r\n:-1\r\n(%b,1.5\r\n%b~1\r\n:1\r\n%%1\r\n$1\r\nk\r\n:2\r\n-ERR no\r\n" % (big, tail)
    )


def unannotated(key): ...  # type: ignore[no-untyped-def]
def unsupported(value: complex) -> None: ...
def positional_flag(value: bool) -> None: ...
def optional_key(key: Key | None = None) -> None: ...
def keyword_key(*, key: Key) -> None: ...
def key_after_list(values: list[int], key: Key) -> None: ...
def two_lists(first: list[int], second: list[int]) -> None: ...
def keys_and_options(keys: list[Key], *, flag: bool = False) -> None: ...
def unregistered_type(key: Key[int]) -> None: ...  # type: ignore[type-var]
def parsed_key(key: Annotated[Key, bytes.lower]) -> None: ...
async def asynchronous() -> None: ...


@pytest.mark.parametrize(
    "function",
    [
        *(unannotated, unsupported, positional_flag, optional_key, keyword_key, key_after_list, two_lists),
        *(keys_and_options, unregistered_type, parsed_key, asynchronous),
    ],
)
def test_invalid_signature_is_rejected(function: Callable[..., Any]) -> None:
    with pytest.raises(TypeError, match="Invalid command 'invalid'"):
        Module("invalid").command("invalid")(function)


def test_in_place_write_cannot_await() -> None:
    async def write(context: Context, key: WritableKey) -> None: ...

    with pytest.raises(TypeError, match="cannot await"):
        Module("invalid").command("invalid.write", in_place=True)(write)
