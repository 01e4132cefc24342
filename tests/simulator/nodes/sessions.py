"""Clients that use connection state, which the workloads of `verify` do not."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from itertools import count
from random import Random
from typing import Any

from pyredis_cluster.admin.connections import Access
from pyredis_cluster.admin.plan import Address
from pyredis_cluster.chaos.clients import Request, Response, StandaloneClient
from pyredis_cluster.client.protocol.errors import ClientError, ResponseError, TransportError
from pyredis_cluster.client.protocol.resp import PushNotification
from pyredis_cluster.client.transport.connection import Connection
from pyredis_cluster.errors import OperatorError

from .settings import PASSWORD, SESSION_USER
from .timeline import Violation

DATABASE = 1
"""The sessions' own. If a node lost track of a SELECT, their FLUSHDB would delete the keys that are checked."""
_LIBRARY = "#!lua name=counter\nredis.register_function('bump', function(keys) return redis.call('INCR', keys[1]) end)"
_SCRIPT = "return redis.call('INCR', KEYS[1])"
# K and L are keys or channels, mostly in different slots, F is a forbidden key, and N is a new number.
_COMMANDS = (
    "SET K N, SET K N PX 50, INCR K, GET K, MGET K L, MSET K N L N, DEL K L, EXISTS K L, RENAME K L, COPY K L, "
    "SCAN 0, KEYS *, DBSIZE, RANDOMKEY, FLUSHDB, WAIT 1 20, WAITAOF 0 1 20, BLPOP K 0.05, XREAD BLOCK 20 STREAMS K $, "
    "WATCH K, UNWATCH, MULTI; INCR K; GET K; EXEC, MULTI; SET K N; SET L N; EXEC, MULTI; PING; DISCARD, "
    "SCRIPT LOAD LUA, EVAL LUA 1 K, FUNCTION LOAD REPLACE LIBRARY, FCALL bump 1 K, FUNCTION LIST, SCRIPT EXISTS 0, "
    "SUBSCRIBE K, SSUBSCRIBE K, PSUBSCRIBE __key*, UNSUBSCRIBE, SUNSUBSCRIBE K, PUBLISH K N, SPUBLISH K N, "
    "PUBSUB NUMSUB K, CLIENT TRACKING on, CLIENT TRACKING off, CLIENT SETNAME N, CLIENT NO-TOUCH on, READONLY, "
    "SET F N, MSET K N F N, MULTI; INCR F; EXEC, EVAL LUA 1 F, "
    "INFO keyspace, CONFIG GET save, CONFIG SET notify-keyspace-events KA, ACL WHOAMI, ROLE, CLUSTER SHARDS"
)
_numbers = count()


class Session:
    """Sends random commands. Checks that each gets one reply, in order, and that no message is delivered twice."""

    def __init__(self, addresses: Sequence[Address], access: Access, tags: Sequence[str], rng: Random) -> None:
        self.rng = rng
        self._addresses = addresses
        self._access = replace(access, username=SESSION_USER, password=PASSWORD)
        self._tags = tags
        self._connection: Connection | None = None
        self._messages: set[bytes] = set()

    def tick(self) -> None:
        try:
            self._exchange(self._connection or self._connect())
        except ClientError, OperatorError:
            self.close()

    def _connect(self) -> Connection:
        self._connection = self._access.connect(self.rng.choice(self._addresses))
        self._connection.call("HELLO", 3)
        self._connection.call("SELECT", DATABASE)
        return self._connection

    def _exchange(self, connection: Connection) -> None:
        rng, token = self.rng, b"token %d" % next(_numbers)
        lines = "; ".join(rng.choices(_COMMANDS.split(", "), k=rng.randint(1, 4))).split("; ")
        values = {name: f"session:{{{rng.choice(self._tags)}}}:{name}" for name in "KL"}
        values |= {"LUA": _SCRIPT, "LIBRARY": _LIBRARY, "F": f"forbidden:{{{rng.choice(self._tags)}}}"}
        for line in lines:
            connection.send(*(next(_numbers) if word == "N" else values.get(word, word) for word in line.split()))
        if rng.random() < 0.05:
            self.close()
            return
        connection.send(token)  # The error quotes it, whatever state the node is in.
        replies = []
        while token.decode() not in str(reply := self._receive(connection)):
            replies.append(reply)
        subscriptions = sum("SUBSCRIBE" in line for line in lines)  # They get a push, unless they fail.
        if not 0 <= len(lines) - len(replies) <= subscriptions:
            raise Violation("wrong-reply-count", f"{lines} got {replies}")

    def _receive(self, connection: Connection) -> Any:
        while isinstance(reply := connection.receive(), PushNotification):
            if reply[0] in (b"message", b"smessage"):
                if reply[2] in self._messages:
                    raise Violation("duplicated", f"a subscriber got {reply} twice")
                self._messages.add(reply[2])
        return reply

    def close(self) -> None:
        connection, self._connection = self._connection, None
        self._messages.clear()
        if connection is not None:
            connection.close()


class WatchingClient(StandaloneClient):
    """Runs a compare-and-set as WATCH, GET and a transaction, with a pause in which the topology may change."""

    def __init__(self, choose_address: Callable[[], Address], access: Access, pause: Callable[[], None]) -> None:
        super().__init__(choose_address, access)
        self._access = access
        self._pause = pause

    def execute(self, pipeline: Sequence[Request]) -> list[Response]:
        if len(pipeline) > 1 or pipeline[0].function != "cas":
            return super().execute(pipeline)
        try:
            with self._access.connect(self._address) as connection:
                return [Response(self._compare_and_set(connection, pipeline[0].key, *pipeline[0].args))]
        except (ClientError, OperatorError) as error:
            return [Response(TransportError(str(error), maybe_applied=True))]

    def _compare_and_set(self, connection: Connection, key: str, expected: int, value: int) -> object:
        connection.call("WATCH", key)
        if connection.call("GET", key) != b"%d" % expected:
            return None
        self._pause()
        connection.call("MULTI")
        *_, reply = connection.pipeline([("SET", key, value), ("EXEC",)])
        return reply or ResponseError("EXECABORT the key has changed")
