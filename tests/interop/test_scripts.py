"""Each line of scripts/*.lua is a script that must get the same reply from a node and Redis 8, in RESP2 and RESP3."""

import socket
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING

import hiredis
import pytest
from pyredis_cluster.client.protocol.resp import encode_command

if TYPE_CHECKING:
    from tests.support.processes import Processes, ServerProcess

pytestmark = pytest.mark.requires("redis-8")

FILES = sorted((Path(__file__).parent / "scripts").glob("*.lua"))
REPLY_TIMEOUT_S = 20.0
DATA = [line.encode().split() for line in ("SET s 10", "RPUSH l a b c", "HSET h f 1", "SADD e a", "ZADD z 1 a 2 b")]


class RawConnection:
    """A connection that returns raw RESP, so that simple strings and bulk strings can be told apart."""

    def __init__(self, server: ServerProcess) -> None:
        self._sock = socket.create_connection(("127.0.0.1", server.port), REPLY_TIMEOUT_S)

    def ask(self, commands: list[list[bytes]]) -> bytes:
        """Send the commands as a pipeline and return the raw bytes of all replies."""
        self._sock.sendall(b"".join(map(encode_command, commands)))
        reader = hiredis.Reader(notEnoughData=...)
        raw, left = b"", len(commands)
        while left:
            data = self._sock.recv(1 << 16)
            assert data, "the server has closed the connection"
            raw += data
            reader.feed(data)
            while left and reader.gets() is not ...:
                left -= 1
        return raw

    def close(self) -> None:
        self._sock.close()


@pytest.fixture(scope="module")
def both(module_processes: Processes) -> Iterator[tuple[RawConnection, RawConnection]]:
    node, redis = module_processes.node(), module_processes.redis_8()
    with closing(RawConnection(node)) as ours, closing(RawConnection(redis)) as theirs:
        yield ours, theirs


@pytest.mark.parametrize("resp", [b"2", b"3"], ids=["RESP2", "RESP3"])
@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_script_replies_match_redis_8(both: tuple[RawConnection, RawConnection], path: Path, resp: bytes) -> None:
    differences = []
    for connection in both:
        connection.ask([[b"SCRIPT", b"FLUSH"], [b"HELLO", resp]])
    for script in path.read_bytes().splitlines():
        ours, theirs = (
            connection.ask([[b"FLUSHALL"], *DATA, [b"EVAL", script, b"2", b"s", b"k", b"a1", b"a2"]])
            for connection in both
        )
        if ours != theirs:
            differences.append(f"{script.decode()}\n  here:  {ours!r}\n  Redis: {theirs!r}")
    assert not differences, "\n".join(differences)
