"""MIGRATE: transfer keys to another node in one round trip, atomically for each key."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

from pyredis_cluster.client.protocol.errors import ResponseError
from pyredis_cluster.client.protocol.resp import encode_command

from ...execution.client import Client
from ...execution.command import KeySpec
from ...networking.link import LinkError
from ...networking.migrate_links import MigrateLink, MigrateLinks
from ...networking.outgoing import Address, DisconnectReason
from ...protocol.arguments.numbers import parse_integer
from ...protocol.arguments.options import Options, as_given, everything, flag, option
from ...protocol.errors import CommandError
from ...protocol.reply import OK, simple
from ...server.data_node import DataNode
from ...storage.types.payload import dump_value
from ..components import node_command

_KEY = 3
_FIRST_OPTION = 6
_DEFAULT_TIMEOUT_MS = 1000
_UNSAFE_IN_SYNC_MODE = CommandError(
    "With cluster-durability sync, MIGRATE needs COPY, and cannot run in a transaction or a script. "
    "Use CLUSTER MIGRATESLOTS to move keys, or CONFIG SET cluster-allow-data-loss yes"
)
_NOT_COMMITTED = CommandError("timeout waiting for the in-sync replicas. No key was sent", "IOERR")


@dataclass(slots=True)
class _Request:
    target: Address
    database: int
    timeout_ms: int
    copy: bool
    replace: bool
    credentials: Sequence[bytes]
    keys: Sequence[bytes]


class _MigrateOptions(Options):
    copy: bool = flag("COPY")
    replace: bool = flag("REPLACE")
    password: Sequence[bytes] = option("AUTH", as_given, ())
    login: Sequence[bytes] = option("AUTH2", as_given, (), takes=2)
    keys: Sequence[bytes] | None = option("KEYS", as_given, None, takes=everything)


def find_keys(args: list[bytes]) -> list[int]:
    """Return the positions of the keys: the third argument, or those after KEYS (Redis: migrateGetKeys)."""
    options, _ = _MigrateOptions.leading(args, _FIRST_OPTION)
    if options.keys is None:
        return [_KEY]
    if args[_KEY]:
        return []  # the command will fail with a syntax error
    return [*range(len(args) - len(options.keys), len(args))]


def _parse(args: list[bytes]) -> _Request:
    options = _MigrateOptions.parse(args, _FIRST_OPTION) if len(args) > _FIRST_OPTION else _MigrateOptions()
    if options.keys is not None and args[_KEY]:
        raise CommandError("When using MIGRATE KEYS option, the key argument must be set to the empty string")
    timeout_ms = parse_integer(args[5])
    database = parse_integer(args[4])
    host = args[1].decode("utf-8", "surrogateescape")
    port = int(args[2]) if args[2].isdigit() and len(args[2]) < 6 else 0
    return _Request(
        target=(host, port),
        database=database,
        timeout_ms=timeout_ms if timeout_ms > 0 else _DEFAULT_TIMEOUT_MS,
        copy=options.copy,
        replace=options.replace,
        credentials=options.login or options.password,
        keys=[args[_KEY]] if options.keys is None else options.keys,
    )


@node_command(
    "migrate",
    arity=-6,
    flags="write movablekeys",
    keys=(
        KeySpec("RW access delete", _KEY),
        KeySpec("RW access delete incomplete", keyword=(b"KEYS", -2), last=-1),
    ),
    find_keys=find_keys,
    categories="keyspace dangerous",
    since="2.6.0",
    group="generic",
    event="del",
    tips=("nondeterministic_output",),
)
def migrate(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """MIGRATE host port key|"" destination-db timeout [COPY] [REPLACE] [AUTH password | AUTH2 username password] [KEYS key [key ...]] -> OK or NOKEY

    Transfers keys to another node and deletes each one once it is acknowledged. Blocks all clients meanwhile, for up to
    `timeout` milliseconds for each I/O operation.

    Complexity: that of DUMP, RESTORE and DEL for each key, and the transfer.
    """  # noqa: E501
    request = _parse(args)
    needs_commit = client.context.state.is_synchronous and not client.config.cluster_allow_data_loss
    if needs_commit and not request.copy:  # A slot that moves key by key has only Redis's guarantees.
        needs_commit = not server.cluster.has_open_slots(map(client.db.slot_of, request.keys))
    if needs_commit and not (request.copy and client.may_block):
        raise _UNSAFE_IN_SYNC_MODE
    found: list[tuple[bytes, bytes]] = []
    for name in request.keys:
        value = client.db.lookup_read(name)
        if value is not None:
            found.append((name, dump_value(value)))
    if not found:
        return simple(b"NOKEY")
    aof = server.append_only
    if aof.durable_offset() != client.context.journal.offset and not aof.sync() and aof.rejection is not None:
        raise aof.rejection  # The target would show a value that a power cut can undo here.
    names, payload = _encode(client, request, found)
    send = partial(_send, server, client, request, names=names, payload=payload)
    return _send_when_committed(server, client, args, request.timeout_ms, send) if needs_commit else send()


def _send_when_committed(
    server: DataNode, client: Client, args: list[bytes], timeout_ms: int, send: Callable[[], bytes]
) -> bytes:
    """Block the client until the values that it has read are committed, so that no failover can undo them."""
    durability, command = server.cluster.durability, client.command
    assert command is not None
    offset = durability.start_commit()
    return server.blocking.block_until(
        client,
        args,
        timeout_ms,
        condition=lambda: send() if durability.is_committed(offset) else None,
        on_timeout=lambda _: client.dispatcher.fail(command, _NOT_COMMITTED),
    )


def _send(server: DataNode, client: Client, request: _Request, *, names: list[bytes], payload: bytes) -> bytes:
    """Transfer the keys, delete those that have moved, and return the reply."""
    try:
        acknowledged, rejection = _transfer(server.migrate_links, client, request, names, payload)
    except _TransferError as error:
        acknowledged, rejection = error.acknowledged, error
    if acknowledged and not request.copy:
        for name in acknowledged:
            client.db.drop(name)
        client.propagate_as([b"DEL", *acknowledged])
    if rejection is None:
        return OK
    # Return the error instead of raising it: a raised error implies no effect, but keys may have been deleted.
    assert client.command is not None
    return client.dispatcher.fail(client.command, rejection)


def _encode(client: Client, request: _Request, found: list[tuple[bytes, bytes]]) -> tuple[list[bytes], bytes]:
    """Return the key names and the encoded RESTORE commands."""
    verb = b"RESTORE-ASKING" if client.config.cluster_enabled else b"RESTORE"
    options = [b"REPLACE"] if request.replace else []
    expiry_ms = client.db.expiry_ms
    now_ms = client.clock.unix_ms
    names = []
    commands = []
    for name, dump in found:
        when_ms = expiry_ms(name)
        # A relative time, as in Redis: the clocks of the two nodes may differ.
        ttl = b"0" if when_ms is None else b"%d" % max(1, when_ms - now_ms)
        commands.append(encode_command([verb, name, ttl, dump, *options]))
        names.append(name)
    return names, b"".join(commands)


class _TransferError(CommandError):
    """The connection failed after the target confirmed the `acknowledged` keys."""

    code = "IOERR"

    def __init__(self, message: str, acknowledged: list[bytes]) -> None:
        super().__init__(message)
        self.acknowledged = acknowledged


def _transfer(
    migrate_links: MigrateLinks, client: Client, request: _Request, names: list[bytes], payload: bytes
) -> tuple[list[bytes], CommandError | None]:
    """Send the payload, retrying once on a new connection if the cached one is dead.

    Returns:
        The keys that the target accepted, and its first error or None.

    Raises:
        _TransferError: If the connection fails.
    """
    may_retry = True
    while True:
        link = migrate_links.get(request.target)
        handshake = _handshake(link, request)
        sent = link.send_encoded(b"".join((*handshake, payload)), len(handshake) + len(names))
        try:
            replies = link.receive_blocking(sent, request.timeout_ms)
        except LinkError as error:
            migrate_links.drop(request.target)
            if not link.has_connected:
                if error.why is not DisconnectReason.TIMED_OUT:  # Redis notices a refusal only when it writes.
                    raise _TransferError("error or timeout writing to target instance", []) from None
                raise _TransferError("error or timeout connecting to the client", []) from None
            accepted, rejection = _check_replies(sent.replies, len(handshake), names)
            if may_retry and not sent.replies and error.why is not DisconnectReason.TIMED_OUT:
                may_retry = False
                continue
            if rejection is not None:
                return accepted, rejection
            activity = "writing" if link.connection.unsent_bytes else "reading"
            raise _TransferError(f"error or timeout {activity} to target instance", accepted) from None
        accepted, rejection = _check_replies(replies, len(handshake), names)
        link.database = request.database if rejection is None else -1
        return accepted, rejection


def _handshake(link: MigrateLink, request: _Request) -> list[bytes]:
    handshake = []
    if request.credentials:
        handshake.append(encode_command([b"AUTH", *request.credentials]))
    if link.database != request.database:
        handshake.append(encode_command([b"SELECT", b"%d" % request.database]))
    return handshake


def _check_replies(
    replies: list[object], handshake_count: int, names: list[bytes]
) -> tuple[list[bytes], CommandError | None]:
    """Return the accepted keys and the first error. If AUTH or SELECT failed, no key counts as accepted."""
    rejection = None
    for reply in replies:
        if isinstance(reply, ResponseError):
            rejection = CommandError(f"Target instance replied with error: {reply}")
            break
    if any(isinstance(reply, ResponseError) for reply in replies[:handshake_count]):
        return [], rejection
    answers = zip(names, replies[handshake_count:], strict=False)
    return [name for name, reply in answers if not isinstance(reply, ResponseError)], rejection
