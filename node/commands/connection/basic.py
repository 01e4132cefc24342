"""Connection commands: PING, ECHO, SELECT, QUIT, RESET, HELLO, AUTH (Redis: server.c, networking.c, acl.c)."""

from pyredis_cluster.client.protocol.error_texts import BAD_DATABASE, SELECT_IN_CLUSTER

from ...execution.acl.auth import authenticate, block_if_throttled, reset_to_default_user
from ...execution.acl.users import DEFAULT_USER, Users
from ...execution.client import (
    CLIENT_ASKING,
    CLIENT_NO_LISTENERS,
    CLIENT_NO_TOUCH,
    CLIENT_PUBSUB,
    CLIENT_READONLY,
    CLIENT_REPLY,
    Client,
)
from ...execution.client_info import check_client_name
from ...execution.command import Command, command
from ...modules.loader import list_modules
from ...protocol.arguments.numbers import INT_MAX, integer_or_none, parse_integer, parse_integer_between
from ...protocol.arguments.options import Options, option
from ...protocol.errors import CommandError, SyntaxError_, as_text
from ...protocol.reply import NO_REPLY, OK, PONG, RESP2, RESP3, bulk, bulk_array, integer, simple
from ...server.base import Server
from ...server.data_node import DataNode
from ...version import REDIS_VERSION
from ..components import acl_command, server_command

HANDSHAKE = "noscript loading stale fast no_auth allow_busy"
CONNECTION = "connection"


@command(
    "ping",
    arity=-1,
    flags="fast",
    since="1.0.0",
    group=CONNECTION,
    tips=("request_policy:all_shards", "response_policy:all_succeeded"),
)
def ping(client: Client, args: list[bytes]) -> bytes:
    """PING [message] -> PONG | message

    Returns PONG, or the given message.
    Complexity: O(1)
    """
    if len(args) == 1 and not client.flags:
        return PONG
    if len(args) > 2:
        raise CommandError("wrong number of arguments for 'ping' command")
    if client.flags & CLIENT_PUBSUB and client.resp is RESP2:
        return bulk_array([b"pong", args[-1] if len(args) > 1 else b""])  # formatted like a pub/sub message
    return bulk(args[1]) if len(args) > 1 else PONG


@command("echo", arity=2, flags="loading stale fast", since="1.0.0", group=CONNECTION)
def echo(client: Client, args: list[bytes]) -> bytes:
    """ECHO message -> message

    Returns the message.
    Complexity: O(1)
    """
    return bulk(args[1])


def _queue_select(client: Client, command: Command, args: list[bytes]) -> bytes:
    """Switch at once, so that the commands after it are checked in the right database."""
    index, transaction, databases = integer_or_none(args[1]), client.transaction, client.db.keyspace.databases
    if transaction is not None and index is not None and 0 <= index < len(databases):
        client.db = transaction.selections[len(transaction.commands)] = databases[index]
    return client.queue(command, args)


@command("select", arity=2, flags="loading stale fast", since="1.0.0", group=CONNECTION, queue=_queue_select)
def select(client: Client, args: list[bytes]) -> bytes:
    """SELECT index -> OK

    Changes the selected database.
    Complexity: O(1)
    """
    index = parse_integer_between(args[1], -INT_MAX - 1, INT_MAX)
    if client.config.cluster_enabled and index and client.config.cluster_databases == 1:
        raise CommandError(SELECT_IN_CLUSTER)
    if not 0 <= index < len(client.db.keyspace.databases):
        raise CommandError(BAD_DATABASE)
    client.select(index)
    client.waiting_offset = client.context.journal.offset  # Redis updates this after every command
    return OK


@command("quit", arity=-1, flags=HANDSHAKE, since="1.0.0", group=CONNECTION)
def quit_(client: Client, args: list[bytes]) -> bytes:
    """QUIT -> OK

    Closes the connection after sending all pending replies.
    Complexity: O(1)
    """
    if client.connection is not None:
        client.connection.finish("QUIT")
    return OK


@server_command("reset", arity=1, flags=HANDSHAKE, since="6.2.0", group=CONNECTION)
def reset(server: Server, client: Client, args: list[bytes]) -> bytes:
    """RESET -> RESET

    Resets the connection's database, protocol, user, name, transaction, subscriptions and modes.
    Complexity: O(1)
    """
    client.end_transaction()
    server.observation.remove_client(client)
    server.pubsub.forget(client)
    server.tracking.disable(client)
    client.select(0)
    client.resp = RESP2
    client.name = b""
    is_skipped, client.reply_mode = client.reply_mode == b"skipped", b"on"
    client.no_evict = False
    client.flags &= ~(CLIENT_REPLY | CLIENT_ASKING | CLIENT_READONLY | CLIENT_NO_TOUCH | CLIENT_NO_LISTENERS)
    reset_to_default_user(server.users, client)
    return NO_REPLY if is_skipped else simple(b"RESET")


@acl_command("auth", arity=-2, flags=HANDSHAKE, since="1.0.0", group=CONNECTION)
def auth(users: Users, client: Client, args: list[bytes]) -> bytes:
    """AUTH [username] password -> OK

    Authenticates the connection.
    Complexity: O(1)
    """
    if len(args) > 3:
        raise SyntaxError_
    if len(args) == 2 and users.default.nopass:
        raise CommandError(
            "AUTH <password> called without any password configured for the default user. "
            "Are you sure your configuration is correct?"
        )
    name = DEFAULT_USER if len(args) == 2 else args[1]
    if block_if_throttled(users, client, args, name):
        return NO_REPLY
    authenticate(users, client, args, name, args[-1])
    return OK


def _parse_login(username: bytes, password: bytes) -> tuple[bytes, bytes]:
    return username, password


def _parse_client_name(name: bytes) -> bytes:
    check_client_name(name)
    return name


class _HelloOptions(Options):
    login: tuple[bytes, bytes] | None = option("AUTH", _parse_login, None, takes=2)
    name: bytes | None = option("SETNAME", _parse_client_name, None)

    @classmethod
    def rejection(cls, word: bytes) -> CommandError:
        """Return an error that names the argument."""
        return CommandError(f"Syntax error in HELLO option '{as_text(word)}'")


@server_command("hello", arity=-1, flags=HANDSHAKE, since="6.0.0", group=CONNECTION)
def hello(server: Server, client: Client, args: list[bytes]) -> bytes:
    """HELLO [protover [AUTH username password] [SETNAME clientname]] -> map

    Selects the protocol version, optionally authenticates and names the connection, and returns server information.
    Complexity: O(1)
    """
    version = 0
    if len(args) > 1:
        version = parse_integer(args[1], "Protocol version is not an integer or out of range")
        if version not in (2, 3):
            raise CommandError("unsupported protocol version", "NOPROTO")
    options = _HelloOptions.parse(args, 2) if len(args) > 2 else _HelloOptions()
    if options.login is not None:
        if block_if_throttled(server.users, client, args, options.login[0]):
            return NO_REPLY
        authenticate(server.users, client, args, *options.login)
    if not client.authenticated:
        raise CommandError(
            "HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> "
            "<pass> option can be used to authenticate the client and select the RESP protocol version at the "
            "same time",
            "NOAUTH",
        )
    if options.name is not None:
        client.name = options.name
    if version:
        client.resp = RESP3 if version == 3 else RESP2
    is_direct = client.frontend is None
    mode = client.config.mode.encode() if is_direct else b"standalone"
    role = [(b"role", bulk(b"replica" if client.context.state.is_replica and is_direct else b"master"))]
    fields = [
        (b"server", bulk(b"redis")),
        (b"version", bulk(REDIS_VERSION.encode())),
        (b"proto", integer(client.resp.version)),
        (b"id", integer(client.id)),
        (b"mode", bulk(mode)),
        *(role if isinstance(server, DataNode) else []),
        (b"modules", list_modules(server.modules if isinstance(server, DataNode) else (), client)),
    ]
    if client.config.availability_zone:
        fields.append((b"availability_zone", bulk(client.config.availability_zone.encode())))
    return client.resp.map([part for field, value in fields for part in (bulk(field), value)])
