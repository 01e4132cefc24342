"""DEBUG's subcommands for tests of applications: a node fails, dawdles, is cut off, forgets. Redis has none of them.

pyredis_cluster.testing gives them names that a test's author understands.
"""

from __future__ import annotations

from ..arguments.numbers import parse_non_negative
from ..errors import CommandError, as_text
from ..keyspace.field_expiry import shift_times
from ..networking.client import Client
from ..resp.reply import OK, array, bulk, integer
from .debug import ARGUMENTS_MAX, parse_flag, subcommand

ERROR_CODE = "ERR"


@subcommand("FAIL-NEXT command error [count]", 4, 5)
def _fail_next(client: Client, args: list[bytes]) -> bytes:
    """Answer the next count calls of the command, or of `command|subcommand`, with that error; they aren't run."""
    command = client.server.dispatcher.table.resolve(args[2].split(b"|"))
    code, _, message = as_text(args[3]).partition(" ")
    if not (code.isupper() and message):
        code, message = ERROR_CODE, as_text(args[3])
    count = parse_non_negative(args[4]) if len(args) > 4 else 1
    client.server.faults.fail_next(command, CommandError(message, code), count)
    return OK


@subcommand("FULL-MEMORY <0|1>", 3)
def _full_memory(client: Client, args: list[bytes]) -> bytes:
    """Refuse commands that may need memory, as if maxmemory were reached and nothing could be evicted."""
    client.server.faults.fill_memory(full=parse_flag(args[2]))
    return OK


@subcommand("DELAY milliseconds", 3)
def _delay(client: Client, args: list[bytes]) -> bytes:
    """Let each command on data wait so long before it runs, while other clients are served; 0 ends that."""
    client.server.faults.delay(parse_non_negative(args[2]))
    return OK


@subcommand("CUT-OFF [INBOUND|OUTBOUND] [port ...]", 2, ARGUMENTS_MAX)
def _cut_off(client: Client, args: list[bytes]) -> bytes:
    """Drop all traffic with the nodes on these ports, or one direction of it. Without ports, drop nothing."""
    direction = args[2].upper() if len(args) > 2 else b""
    inbound, outbound = direction != b"OUTBOUND", direction != b"INBOUND"
    ports = args[2:] if inbound and outbound else args[3:]
    client.server.faults.cut_off(map(parse_non_negative, ports), inbound=inbound, outbound=outbound)
    return OK


@subcommand("ELAPSE milliseconds", 3)
def _elapse(client: Client, args: list[bytes]) -> bytes:
    """Shorten every time to live, as if so much time had passed. It isn't propagated: replicas need it, too."""
    elapsed_ms = parse_non_negative(args[2])
    for database in client.server.keyspace.databases:
        shift_times(database, -elapsed_ms)
    return OK


@subcommand("EXPIRE key [key ...]", 3, ARGUMENTS_MAX)
def _expire(client: Client, args: list[bytes]) -> bytes:
    """Delete keys as if their time to live had just ended, and return how many there were."""
    found = [key for key in args[2:] if client.db.peek(key) is not None]
    for key in found:
        client.db.expire(key)
    return integer(len(found))


@subcommand("RECORD count", 3)
def _record(client: Client, args: list[bytes]) -> bytes:
    """Keep the last count commands of the other clients for DEBUG RECORDED, and forget earlier ones; 0 ends that."""
    client.server.observation.recorder.record(parse_non_negative(args[2]), client)
    return OK


@subcommand("RECORDED", 2)
def _recorded(client: Client, args: list[bytes]) -> bytes:
    """Return what DEBUG RECORD has kept: for each command the time in microseconds, and its arguments."""
    entries = client.server.observation.recorder.entries
    return array([array([integer(at_us), *map(bulk, words)]) for at_us, words in entries])


@subcommand("EMPTY", 2)
def _empty(client: Client, args: list[bytes]) -> bytes:
    """Remove data, functions, scripts, faults and counts, and return the names of the commands that have run."""
    server = client.server
    keyspace, scripting = server.keyspace, server.scripting
    ran = [command.full_name.encode() for command in server.dispatcher.table.original.values() if command.calls]
    before = keyspace.dirty
    propagated = [[b"FLUSHALL"]]
    keyspace.flush(lazily=True)
    server.persistence.flushed_all()
    if scripting.functions.libraries:
        scripting.functions.flush()
        propagated.append([b"FUNCTION", b"FLUSH"])
    scripting.functions.deleted_names.clear()
    if len(scripting.scripts):
        scripting.scripts.flush()
    if server.is_replica:
        keyspace.dirty = before
    else:
        keyspace.dirty += 1
        client.propagate_as(*propagated)
    server.faults.end()
    server.info.reset()
    server.observation.recorder.entries.clear()
    return array([*map(bulk, ran)])
