"""CLIENT subcommands, except those for tracking (Redis: clientCommand in networking.c)."""

from ...execution.client import CLIENT_NO_LISTENERS, CLIENT_NO_TOUCH, CLIENT_REPLY, Client
from ...execution.client_info import check_client_name, info_line, is_valid_attribute
from ...execution.command import command
from ...execution.observability.client_filters import ClientFilters, KillFilters, visible_clients
from ...execution.pausing import PausePurpose
from ...protocol.arguments.numbers import INT64_MAX, parse_integer
from ...protocol.errors import CommandError, SyntaxError_, as_text, subcommand_error
from ...protocol.reply import NO_REPLY, OK, ONE, ZERO, integer
from ...server.base import Server
from ...server.data_node import DataNode
from ..components import node_command, server_command
from ..docs import container_help

QUERY = "noscript loading stale"
ADMIN = "admin noscript loading stale"
GROUP = "connection"
ALL_NODES = ("request_policy:all_nodes", "response_policy:all_succeeded")
NONDETERMINISTIC = ("nondeterministic_output",)


@command("client|id", arity=2, flags=QUERY, since="5.0.0", group=GROUP)
def client_id(client: Client, args: list[bytes]) -> bytes:
    """CLIENT ID -> integer

    Returns the connection's unique ID.
    Complexity: O(1)
    """
    return integer(client.id)


@command("client|info", arity=2, flags=QUERY, since="6.2.0", group=GROUP, tips=NONDETERMINISTIC)
def client_info(client: Client, args: list[bytes]) -> bytes:
    """CLIENT INFO -> text

    Returns the connection's line of CLIENT LIST.
    Complexity: O(1)
    """
    return client.resp.verbatim(info_line(client, args) + b"\n")


@server_command("client|list", arity=-2, flags=ADMIN, since="2.4.0", group=GROUP, tips=NONDETERMINISTIC)
def client_list(server: Server, client: Client, args: list[bytes]) -> bytes:
    """CLIENT LIST [TYPE <NORMAL | MASTER | REPLICA | PUBSUB>] [ID client-id [client-id ...]] [USER username] [ADDR ip:port] [LADDR ip:port] [IP ip] [SKIPME <YES | NO>] [MAXAGE maxage] [IDLE idle] [FLAGS flags] [NAME client-name] [LIB-NAME lib-name] [LIB-VER lib-ver] [DB db-id] -> text

    Lists open connections, one per line. All filters except SKIPME, MAXAGE and IDLE can be negated, as in NOT-TYPE.
    Complexity: O(N) where N is the number of connections
    """  # noqa: E501
    server.client_eviction.measure()  # first evict clients that have just exceeded maxmemory-clients
    chosen = ClientFilters.parse(args, 2).find_clients(server.clients, server.users, client)
    lines = [info_line(other, args if other is client else None) + b"\n" for other in chosen]
    return client.resp.verbatim(b"".join(lines))


def _kill(server: Server, caller: Client, chosen: list[Client]) -> int:
    killed = 0
    link = server.replication.link if isinstance(server, DataNode) else None
    for other in chosen:
        if link is not None and other is link.client:
            link.disconnect("CLIENT KILL")
        elif other.connection is None:
            continue
        elif other is caller:
            other.connection.finish("CLIENT KILL")
        else:
            other.connection.close("CLIENT KILL")
        killed += 1
    return killed


@server_command("client|kill", arity=-3, flags=ADMIN, since="2.4.0", group=GROUP)
def client_kill(server: Server, client: Client, args: list[bytes]) -> bytes:
    """CLIENT KILL [ip:port] [ID client-id] [TYPE <NORMAL | MASTER | SLAVE | REPLICA | PUBSUB>] [USER username] [ADDR ip:port] [LADDR ip:port] [SKIPME <YES | NO>] [MAXAGE maxage] -> OK | integer

    Closes the connection at an address, or all connections that match the filters of CLIENT LIST. SKIPME defaults to
    YES.
    Complexity: O(N) where N is the number of connections
    """  # noqa: E501
    if len(args) == 3:
        if not _kill(
            server, client, [other for other in visible_clients(server.clients, client) if other.peer == args[2]]
        ):
            raise CommandError("No such client")
        return OK
    return integer(_kill(server, client, KillFilters.parse(args, 2).find_clients(server.clients, server.users, client)))


@command("client|setname", arity=3, flags=QUERY, since="2.6.9", group=GROUP, tips=ALL_NODES)
def client_setname(client: Client, args: list[bytes]) -> bytes:
    """CLIENT SETNAME connection-name -> OK

    Sets the connection's name. An empty name clears it.
    Complexity: O(1)
    """
    check_client_name(args[2])
    client.name = args[2]
    return OK


@command("client|getname", arity=2, flags=QUERY, since="2.6.9", group=GROUP)
def client_getname(client: Client, args: list[bytes]) -> bytes:
    """CLIENT GETNAME -> bulk | null

    Returns the connection's name.
    Complexity: O(1)
    """
    return client.resp.bulk_or_null(client.name or None)


@command("client|setinfo", arity=4, flags=QUERY, since="7.2.0", group=GROUP, tips=ALL_NODES)
def client_setinfo(client: Client, args: list[bytes]) -> bytes:
    """CLIENT SETINFO <LIB-NAME libname | LIB-VER libver> -> OK

    Sets the client library's name or version, as shown by CLIENT LIST.
    Complexity: O(1)
    """
    attribute, value = args[2].lower(), args[3]
    if attribute not in (b"lib-name", b"lib-ver"):
        raise CommandError(f"Unrecognized option '{as_text(args[2])}'")
    if not is_valid_attribute(value):
        raise CommandError(f"{as_text(args[2])} cannot contain spaces, newlines or special characters.")
    if attribute == b"lib-name":
        client.lib_name = value
    else:
        client.lib_version = value
    return OK


@command("client|reply", arity=3, flags=QUERY, since="3.2.0", group=GROUP)
def client_reply(client: Client, args: list[bytes]) -> bytes:
    """CLIENT REPLY <ON | OFF | SKIP> -> OK | nothing

    Switches replies off and on, or skips the next one.
    Complexity: O(1)
    """
    mode = args[2].lower()
    if mode == b"on":
        client.reply_mode = b"on"
        client.flags &= ~CLIENT_REPLY
        return OK
    if mode not in (b"off", b"skip"):
        raise SyntaxError_
    if client.reply_mode != b"off":
        client.reply_mode = mode
    client.flags |= CLIENT_REPLY
    return NO_REPLY


def _parse_on_off(word: bytes) -> bool:
    if word.lower() not in (b"on", b"off"):
        raise SyntaxError_
    return word.lower() == b"on"


@command("client|no-evict", arity=3, flags=ADMIN, since="7.0.0", group=GROUP)
def client_no_evict(client: Client, args: list[bytes]) -> bytes:
    """CLIENT NO-EVICT <ON | OFF> -> OK

    Exempts the connection from client eviction under maxmemory-clients.
    Complexity: O(1)
    """
    client.no_evict = _parse_on_off(args[2])
    return OK


@command("client|no-touch", arity=3, flags=QUERY, since="7.2.0", group=GROUP)
def client_no_touch(client: Client, args: list[bytes]) -> bytes:
    """CLIENT NO-TOUCH <ON | OFF> -> OK

    Controls whether the connection's commands update the LRU or LFU metadata of keys.
    Complexity: O(1)
    """
    if _parse_on_off(args[2]):
        client.flags |= CLIENT_NO_TOUCH
    else:
        client.flags &= ~CLIENT_NO_TOUCH
    return OK


@command("client|no-listeners", arity=3, flags=ADMIN, since="9.0.0", group=GROUP)
def client_no_listeners(client: Client, args: list[bytes]) -> bytes:
    """CLIENT NO-LISTENERS <ON | OFF> -> OK

    Hides the connection's writes from the keyspace listeners of modules, to load data that has their effects.
    Complexity: O(1)
    """
    if _parse_on_off(args[2]):
        client.flags |= CLIENT_NO_LISTENERS
    else:
        client.flags &= ~CLIENT_NO_LISTENERS
    return OK


@node_command("client|hold-eviction", arity=3, flags=ADMIN, since="9.0.0", group=GROUP)
def client_hold_eviction(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CLIENT HOLD-EVICTION <ON | OFF> -> OK

    Keeps the node from evicting keys until this connection has closed, and afterwards for the data that it then has.
    OFF lets the node evict at once, unless another connection or an import holds eviction.
    Complexity: O(1)
    """
    hold = server.eviction.hold
    if _parse_on_off(args[2]):
        hold.begin(client)
    else:
        hold.tools.discard(client)
        hold.end()
    return OK


@command("client|pause", arity=-3, flags=ADMIN, since="3.0.0", group=GROUP)
def client_pause(client: Client, args: list[bytes]) -> bytes:
    """CLIENT PAUSE timeout [WRITE | ALL] -> OK

    Suspends all commands, or only writes, for `timeout` milliseconds.
    Complexity: O(1)
    """
    if len(args) > 4:
        raise subcommand_error(args)
    mode = args[3].lower() if len(args) == 4 else b"all"
    if mode not in (b"write", b"all"):
        raise CommandError("CLIENT PAUSE mode must be WRITE or ALL")
    timeout_ms = parse_integer(args[2], "timeout is not an integer or out of range")
    clock = client.clock
    if timeout_ms < 0:
        raise CommandError("timeout is negative")
    if timeout_ms > INT64_MAX - clock.unix_ms:
        raise CommandError("timeout is out of range")
    client.blocking.pause(PausePurpose.CLIENT, clock.monotonic_ms + timeout_ms, mode == b"write")
    return OK


@command("client|unpause", arity=2, flags=ADMIN, since="6.2.0", group=GROUP)
def client_unpause(client: Client, args: list[bytes]) -> bytes:
    """CLIENT UNPAUSE -> OK

    Resumes the clients suspended by CLIENT PAUSE.
    Complexity: O(N) where N is the number of paused clients
    """
    client.blocking.unpause(PausePurpose.CLIENT)
    return OK


@server_command("client|unblock", arity=-3, flags=ADMIN, since="5.0.0", group=GROUP)
def client_unblock(server: Server, client: Client, args: list[bytes]) -> bytes:
    """CLIENT UNBLOCK client-id [TIMEOUT | ERROR] -> integer

    Ends another connection's blocking command as if it had timed out, or with an error.
    Complexity: O(1)
    """
    if len(args) > 4:
        raise subcommand_error(args)
    reason = args[3].lower() if len(args) == 4 else b"timeout"
    if reason not in (b"timeout", b"error"):
        raise CommandError("CLIENT UNBLOCK reason should be TIMEOUT or ERROR")
    target = server.clients.get(parse_integer(args[2]))
    if target is None or not client.blocking.unblock(target, reason == b"error"):
        return ZERO
    return ONE


@command("client|help", arity=2, flags="loading stale", since="5.0.0", group=GROUP)
def client_help(client: Client, args: list[bytes]) -> bytes:
    """CLIENT HELP -> array

    Returns helpful text about the different subcommands.
    Complexity: O(1)
    """
    return container_help(client)
