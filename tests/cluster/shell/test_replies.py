"""Replies are parsed and formatted as in redis-cli."""

import io
import subprocess

import pytest
from pyredis_cluster.admin.connections import Access
from pyredis_cluster.admin.plan import Address
from pyredis_cluster.shell.replies import ReplyError, format_reply, is_text_command, raw_reply, read_reply
from pyredis_cluster.shell.session import Session

from tests.support.processes import Processes
from tests.support.requirements import require


@pytest.mark.parametrize(
    ("wire", "shown", "raw"),
    [
        (b"+OK\r\n", "OK", b"OK"),
        (b"$2\r\nOK\r\n", '"OK"', b"OK"),
        (b"$4\r\n\r\n\x00\xff\r\n", r'"\r\n\x00\xff"', b"\r\n\x00\xff"),
        (b":-5\r\n", "(integer) -5", b"-5"),
        (b"-ERR no\r\n", "(error) ERR no", b"ERR no"),
        (b"!6\r\nERR no\r\n", "(error) ERR no", b"ERR no"),
        (b"$-1\r\n", "(nil)", b""),
        (b"*-1\r\n", "(nil)", b""),
        (b"_\r\n", "(nil)", b""),
        (b",1.5\r\n", "(double) 1.5", b"1.5"),
        (b"#t\r\n", "(true)", b"(true)"),
        (b"(123456789012345678901\r\n", "123456789012345678901", b"123456789012345678901"),
        (b"=8\r\ntxt:a\r\nb\r\n", "a\r\nb", b"a\r\nb"),
        (b"*0\r\n", "(empty array)", b""),
        (b"~0\r\n", "(empty set)", b""),
        (b"*2\r\n$1\r\na\r\n*2\r\n:1\r\n:2\r\n", '1) "a"\n2) 1) (integer) 1\n   2) (integer) 2', b"a\n1\n2"),
        (b"~1\r\n+a\r\n", "1~ a", b"a"),
        (b"%1\r\n+a\r\n:1\r\n", "1# a => (integer) 1", b"a 1"),
        (b"%1\r\n+a\r\n*1\r\n:1\r\n", "1# a => \n   1) (integer) 1", b"a 1"),
        (b"|1\r\n+ttl\r\n:3\r\n+OK\r\n", "OK", b"OK"),
    ],
)
def test_each_kind_of_reply_has_its_form(wire: bytes, shown: str, raw: bytes) -> None:
    reply = read_reply(io.BytesIO(wire))
    assert (format_reply(reply), raw_reply(reply)) == (shown, raw)


def test_numbers_are_aligned_in_a_long_list() -> None:
    reply = read_reply(io.BytesIO(b"*10\r\n" + b":7\r\n" * 10))
    lines = format_reply(reply).splitlines()
    assert (lines[0], lines[9]) == (" 1) (integer) 7", "10) (integer) 7")


@pytest.mark.parametrize("wire", [b"", b"+O", b"$5\r\nab", b"HTTP/1.1 400\r\n", b"$x\r\n", b"*1\r\n" * 100])
def test_incomplete_or_invalid_reply_is_an_error(wire: bytes) -> None:
    with pytest.raises(ReplyError):
        read_reply(io.BytesIO(wire))


def test_text_replies_are_not_quoted() -> None:
    assert is_text_command([b"info", b"server"])
    assert is_text_command([b"Cluster", b"nodes"])
    assert not is_text_command([b"cluster", b"myid"])
    assert format_reply(read_reply(io.BytesIO(b"$4\r\na:1\n\r\n")), as_text=True) == "a:1"


@pytest.mark.requires("redis-cli")
def test_output_matches_redis_cli(processes: Processes) -> None:
    cli = require("redis-cli")
    node = processes.node()
    node.call("RPUSH", "list", "a", "b\n", "ü")
    node.call("HSET", "hash", "field", "1")
    asked = ("-2", "LRANGE list 0 -1"), ("-3", "HGETALL hash"), ("-3", "COMMAND DOCS get"), ("-2", "TYPE x")
    for resp, command in asked:
        theirs = subprocess.run(
            [cli, resp, "--no-raw", "-p", str(node.port), *command.split()], capture_output=True, text=True, check=True
        )
        with Session([Address("127.0.0.1", node.port)], Access(), resp=int(resp[1])) as session:
            reply = session.run(command.encode().split())
        assert format_reply(reply) + "\n" == theirs.stdout
