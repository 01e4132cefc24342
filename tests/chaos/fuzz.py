"""Send random requests to a node: `python -m tests.chaos.fuzz --requests 100000 --seed 1`.

Arguments are generated from each command's syntax line, and drawn from small pools so that commands interact. One
batch in ten is corrupted, after which the node must still answer. The same seed sends the same bytes.
"""

import argparse
import os
import random
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

import hiredis
from pyredis_cluster.node.commands.docs import arguments_of
from pyredis_cluster.node.commands.table import discover
from pyredis_cluster.node.execution.command import Command
from pyredis_cluster.node.execution.syntax import Argument

from tests.support.processes import free_port

BATCH = 200
BROKEN_EVERY = 10
ANSWER_TIMEOUT_S = 20.0
LOG_LINES = 60

_LEFT_OUT = """
    acl auth bgrewriteaof bgsave blmove blmpop blpop brpop brpoplpush bzmpop bzpopmax bzpopmin client cluster
    clusterscan command config debug failover hello latency lolwut migrate monitor pfselftest psubscribe psync quit
    replconf replicaof reset save shutdown slaveof spublish ssubscribe subscribe sync wait waitaof
"""
LEFT_OUT = frozenset(_LEFT_OUT.split())
"""Commands that block, change the connection or the node's role, fork, or are slow."""

KEYS = [b"%b%d" % (kind, number) for kind in (b"s", b"h", b"l", b"e", b"z", b"x", b"p", b"g") for number in range(3)]
NUMBERS = [b"0", b"1", b"2", b"3", b"5", b"10", b"100", b"-1", b"-2", b"9223372036854775807", b"-9223372036854775808"]
DOUBLES = [b"0", b"1", b"1.5", b"-3.25", b"inf", b"-inf", b"nan", b"1e300", b"(2", b"(", b"[a", b"-", b"+"]
TEXTS = [b"", b"a", b"b", b"c", b"7", b"3.5", b"foo", b"1-1", b"2-0", b"$", b">", b"*", b"~", b"\x00\xff", b"x" * 70]
LARGE = [b"y" * 5000, b"z" * 70000]


class Requests:
    """Generates well-formed requests with arbitrary arguments."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self._commands: list[tuple[Command, Sequence[Argument]]] = []
        for command in discover().each():
            if command.name.split("|")[0] not in LEFT_OUT and not command.subcommands:
                self._commands.append((command, arguments_of(command)))

    def next(self) -> bytes:
        rng = self._rng
        command, arguments = rng.choice(self._commands)
        words = [word.encode() for word in command.name.upper().split("|")]
        for argument in arguments:
            self._add(words, argument)
        if rng.random() < 0.02:
            words.append(rng.choice(TEXTS))
        return b"*%d\r\n%b" % (len(words), b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words))

    def _add(self, words: list[bytes], argument: Argument) -> None:
        rng = self._rng
        if argument.token == "BLOCK" or (argument.optional and rng.random() < 0.6):
            return
        for time_ in range(rng.choice((1, 1, 2, 3)) if argument.multiple else 1):
            if argument.token and (not time_ or argument.multiple_token):
                words.append(argument.token.encode())
            if argument.kind == "oneof":
                self._add(words, rng.choice(argument.children))
            elif argument.kind == "block":
                for child in argument.children:
                    self._add(words, child)
            elif argument.kind != "pure-token":
                words.append(self._value(argument))

    def _value(self, argument: Argument) -> bytes:
        rng = self._rng
        if argument.kind == "key":
            return rng.choice(KEYS)
        if argument.name in ("numkeys", "numfields"):
            return b"%d" % rng.choice((1, 1, 1, 2, 2, 3, 0, 1 << 40))
        if argument.kind == "integer":
            return rng.choice(NUMBERS[:6]) if rng.random() < 0.9 else rng.choice(NUMBERS)
        if argument.kind == "double":
            return rng.choice(DOUBLES)
        return rng.choice(TEXTS) if rng.random() < 0.998 else rng.choice(LARGE)


def corrupt(data: bytes, rng: random.Random) -> bytes:
    """Corrupt requests by changing, deleting, inserting or truncating bytes."""
    found = bytearray(data)
    for _ in range(rng.choice((1, 1, 2, 5))):
        at = rng.randrange(len(found))
        match rng.randrange(4):
            case 0:
                found[at] = rng.randrange(256)
            case 1:
                del found[at : at + rng.choice((1, 2, 50))]
            case 2:
                found[at:at] = rng.choice((b"\r\n", b"*", b"$-1\r\n", b"$99999999999\r\n", b"*1000000\r\n", b"\x00"))
            case _:
                del found[at:]
        if not found:
            break
    return bytes(found)


class Node:
    """A node in its own directory, with a connection to it."""

    def __init__(self, command: Sequence[str], directory: Path) -> None:
        self.port = free_port()
        self._log = directory / "log"
        options = ["--port", str(self.port), "--dir", str(directory), "--save", ""]
        # Defragment as often as possible, so that passes overlap with the requests.
        options += ["--active-defrag-ignore-bytes", "1", "--active-defrag-threshold-lower", "0"]
        with open(self._log, "wb") as log:
            self._process = subprocess.Popen([*command, *options], stdout=log, stderr=log)
        deadline = time.monotonic() + ANSWER_TIMEOUT_S
        while True:
            try:
                self.connection = self.connect()
                return
            except OSError:
                if time.monotonic() > deadline:
                    self.kill()
                    raise
                time.sleep(0.05)

    def connect(self) -> socket.socket:
        return socket.create_connection(("127.0.0.1", self.port), ANSWER_TIMEOUT_S)

    def send(self, data: bytes, token: bytes) -> None:
        """Send requests followed by an ECHO, and wait for its reply."""
        end = b"*1\r\n$7\r\nDISCARD\r\n*2\r\n$4\r\nECHO\r\n$%d\r\n%b\r\n" % (len(token), token)
        self.connection.sendall(data + end)
        reader = hiredis.Reader(notEnoughData=Ellipsis)
        while True:
            received = self.connection.recv(1 << 16)
            if not received:
                raise ConnectionError("the node closed the connection")
            reader.feed(received)
            while (reply := reader.gets()) is not Ellipsis:
                if reply == token:
                    return

    def send_broken(self, data: bytes) -> None:
        """Send corrupted data on a separate connection, without waiting long for replies."""
        with self.connect() as sock:
            sock.settimeout(0.5)
            try:
                sock.sendall(data)
                sock.shutdown(socket.SHUT_WR)
                while sock.recv(1 << 20):
                    pass
            except OSError:
                pass

    def state(self) -> str:
        """Return the process's exit status, if any, and the end of its log."""
        lines = self._log.read_text(errors="replace").splitlines()[-LOG_LINES:]
        return "\n".join([f"exit status: {self._process.poll()}", *lines])

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()

    def stop(self) -> int:
        self._process.send_signal(signal.SIGTERM)
        return self._process.wait(ANSWER_TIMEOUT_S)


def report(line: str) -> None:
    """Print a line and flush it."""
    print(line, flush=True)


def fuzz(command: Sequence[str], requests: int, seed: int) -> int:
    """Return 1 if the node died, hung or logged an internal error, otherwise 0."""
    rng = random.Random(seed)
    source = Requests(rng)
    with tempfile.TemporaryDirectory() as directory:
        node = Node(command, Path(directory))
        sent, batch = 0, b""
        try:
            while sent < requests:
                batch = b"".join(source.next() for _ in range(BATCH))
                if sent // BATCH % BROKEN_EVERY == 0:
                    node.send_broken(corrupt(batch, rng))
                else:
                    node.send(batch, b"%d" % sent)
                sent += BATCH
                if sent % 100_000 == 0:
                    report(f"{sent:,} requests")
            status = node.stop()
        except OSError as error:
            saved = Path(tempfile.gettempdir()) / f"fuzz-{seed}-{sent}.bin"
            saved.write_bytes(batch)
            report(f"seed {seed}, after {sent:,} requests: {error}. The last batch is in {saved}.\n{node.state()}")
            node.kill()
            return 1
        faulty = status != 0 or "Traceback" in node.state()
        if faulty:
            report(node.state())
        return int(faulty)


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--requests", type=int, default=100_000)
    parser.add_argument("--seed", type=int, default=int.from_bytes(os.urandom(3)))
    options = parser.parse_args()
    report(f"seed {options.seed}")
    return fuzz([sys.executable, "-m", "pyredis_cluster.node"], options.requests, options.seed)


if __name__ == "__main__":
    sys.exit(main())
