"""The traffic of an endurance run.

Keys, words, channels, consumers and scripts keep getting new names, so whatever a node retains per name is a leak
that shows. Commands are templates as in `workloads`, with the variables of `Traffic._expand`.
"""

import socket
import struct
import sys
import time
from collections import deque
from collections.abc import Sequence
from random import Random

from pyredis_cluster.client.protocol.errors import ResponseError
from pyredis_cluster.client.protocol.resp import encode_command, to_args
from pyredis_cluster.errors import NodeUnreachable

from ..servers import HOST, TIMEOUT_S, connect
from ..workloads import Command, expand, repeat

INDEXES = (
    "FT.CREATE text PREFIX 1 doc: SCHEMA body TEXT tag TAG n NUMERIC SORTABLE",
    "FT.CREATE vectors ON JSON PREFIX 1 item: SCHEMA $.v AS v VECTOR HNSW 6 TYPE FLOAT32 DIM 4 DISTANCE_METRIC L2",
)

# Commands that need an earlier command's key are in a transaction, during which nothing is evicted.
OPERATIONS = (
    "SET page:$n $page;GET page:$key",
    "SET session:$key $page EX $ttl;GETEX session:$other EX $ttl",
    "INCR count:$key;PEXPIRE count:$key $r;APPEND log:$key $value;UNLINK log:$other",
    "SETBIT bits:$key $r 1;BITCOUNT bits:$key;PFADD seen:$key $n;PFCOUNT seen:$key",
    "HSET hash:$key f$n $value g $n;HEXPIRE hash:$key $ttl FIELDS 1 f$n;HGETALL hash:$other",
    f"RPUSH list:$key {repeat('$n-#', 20)};LPOP list:$other 5;LPUSH recent $value;LTRIM recent 0 499",
    f"SADD set:$key {repeat('${n}#', 20)};SPOP set:$other;EXPIRE set:$other $ttl",
    "ZADD scores:$key $r m$n;ZADD window $n m$n;ZREMRANGEBYRANK window 0 -500;ZRANGE window 0 9",
    "GEOADD geo:$key 13.$r 52.$ttl m$n;GEOSEARCH geo:$key FROMLONLAT 13 52 BYRADIUS 50 km;ARSET array:$key $r $n",
    "MULTI;XGROUP CREATE stream:$key g$n 0 MKSTREAM;XADD stream:$key * f $value;"
    "XREADGROUP GROUP g$n c$n STREAMS stream:$key >;EXEC;XADD events MAXLEN 500 * n $n",
    'MULTI;JSON.SET cart:$key . {"f$n":"$value","a":[]};JSON.ARRAPPEND cart:$key .a $n;EXEC;JSON.GET cart:$other',
    "TS.ADD series:$key $n $r LABELS id $key;TS.MRANGE - + FILTER id=$other;TS.ADD load $n $r RETENTION 10000",
    "HSET doc:$key body running,w$r,w$ttl,u$n tag t$key n $n;EXPIRE doc:$other $ttl;FT.SEARCH text w$ttl|w$r",
    'JSON.SET item:$key . {"v":[$r,$ttl,1,2]};FT.SEARCH vectors $knn PARAMS 2 v AAAABBBBCCCCDDDD DIALECT 2',
    "VADD similar:$key VALUES 2 $r $ttl m$n;VSIM similar:$key VALUES 2 1 1",
    "EVAL return(redis.call('SET',KEYS[1],cjson.encode({$n,ARGV[1]}))) 1 script:$key $page",
    "WATCH tracked:$key;MULTI;SET tracked:$key $page;EXEC",
    "PUBLISH news $value;SPUBLISH news $value;RPUSH queue:$key $n",
)

# A visitor connects, sends one of these, and reads nothing until it disconnects.
VISITS = (
    "CLIENT SETNAME c$n;GET page:$key",
    "BLPOP queue:$key 0;BLPOP never:$n 0",
    "BZPOPMIN never:$n 86400",
    "XREAD BLOCK 0 STREAMS never:$n 0",
    "SUBSCRIBE news c$n;PSUBSCRIBE p$n*",
    "SSUBSCRIBE news {news}$n",
    "HELLO 3;CLIENT TRACKING ON;SET tracked:$key $n;GET tracked:$key",
    "HELLO 3;CLIENT TRACKING ON BCAST PREFIX tracked: PREFIX p$n",
    "WATCH never:$n;MULTI;SET never:$n $page",
)

_OPERATIONS_PER_VISIT = 25
_OPERATIONS_PER_RECONNECT = 1_000
_OPERATIONS_PER_NEW_KEY = 50
_ACTIVE_KEYS = 100
_VISITORS = 20
_GATEWAY_SHARE = 0.2
_UNFINISHED_COMMAND = b"*2\r\n$4\r\nECHO\r\n$1000\r\nabc"


class Traffic:
    """The clients of a primary and of a gateway. Errors are printed, and counted in `errors`."""

    def __init__(self, primary_port: int, gateway_port: int) -> None:
        self.errors = 0
        self._primary = connect(primary_port)
        self._gateway = connect(gateway_port)
        self._visitors: deque[socket.socket] = deque()
        self._random = Random(0)

    def run_operation(self, number: int) -> float:
        """Send a random operation as one pipeline, and return its latency in ms."""
        link = self._gateway if self._random.random() < _GATEWAY_SHARE else self._primary
        if number % _OPERATIONS_PER_RECONNECT == 0:
            link.close()
        commands = self._expand(OPERATIONS, number)
        start_s = time.monotonic()
        try:
            self._check(link.pipeline(commands))
        except NodeUnreachable as error:
            self._report(str(error))
        latency_ms = (time.monotonic() - start_s) * 1000
        if number % _OPERATIONS_PER_VISIT == 0:
            self._visit(link.address.port, self._expand(VISITS, number))
        return latency_ms

    def close(self) -> None:
        self._primary.close()
        self._gateway.close()
        for visitor in self._visitors:
            visitor.close()

    def _expand(self, templates: Sequence[str], number: int) -> list[Command]:
        random = self._random
        first_key = number // _OPERATIONS_PER_NEW_KEY
        variables = {
            "n": number,
            "key": first_key + random.randrange(_ACTIVE_KEYS),
            "other": first_key + random.randrange(_ACTIVE_KEYS),
            "r": random.randrange(1, 10_000),
            "ttl": random.randrange(1, 300),
            "value": "v" * random.randrange(1, 200),
            "page": "p" * random.randrange(1, 12_000),
            "knn": "$knn",
        }
        commands = expand(random.choice(templates), variables)
        # The query has spaces, at which `expand` would split it.
        return [["*=>[KNN 3 @v $v]" if word == "$knn" else word for word in command] for command in commands]

    def _visit(self, port: int, commands: Sequence[Command]) -> None:
        """Replace the oldest visitor. Half of them stop in the middle of a command, and half end with a reset."""
        visitor = socket.create_connection((HOST, port), TIMEOUT_S)
        self._visitors.append(visitor)
        visitor.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", self._random.randrange(2), 0))
        request = b"".join(encode_command(to_args(command)) for command in commands)
        visitor.sendall(request + self._random.choice((b"", _UNFINISHED_COMMAND)))
        visitor.setblocking(False)
        if len(self._visitors) > _VISITORS:
            with self._visitors.popleft() as oldest:
                try:
                    received = oldest.recv(1 << 20)
                except BlockingIOError:
                    return
            for line in received.splitlines():
                if line.startswith(b"-"):
                    self._report(line.decode())

    def _check(self, reply: object) -> None:
        if isinstance(reply, ResponseError):
            self._report(reply.message)
        elif isinstance(reply, list):
            for each in reply:
                self._check(each)

    def _report(self, message: str) -> None:
        self.errors += 1
        print(time.strftime("%X"), message, file=sys.stderr)
