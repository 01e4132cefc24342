"""CATALOG subcommands, which read and change the users and settings of the whole cluster."""

from collections.abc import Callable

from pyredis_cluster.client.protocol.error_texts import CLUSTER_DISABLED

from ...cluster.catalog.edits import Edit, is_covered
from ...cluster.catalog.local import Plan
from ...cluster.catalog.model import BACKUP, CONFIGURED, EVICTION, REPLY_TIMEOUT_MS, SETTING, USERS, Catalog, Writes
from ...cluster.catalog.revocations import plan_revocations
from ...cluster.catalog.service import CatalogService, Outcome
from ...cluster.catalog.settings import check_limits, describe_settings
from ...config.table import SECRET_LINES
from ...execution.client import Client
from ...execution.command import Command, command
from ...execution.memory.eviction_hold import LIMIT_SETTINGS
from ...protocol.arguments.numbers import parse_integer, parse_integer_between
from ...protocol.errors import CommandError, SyntaxError_, as_text
from ...protocol.reply import NO_REPLY, array, bulk, integer
from ...server.data_node import DataNode
from ..components import node_command
from ..docs import container_help

_READ = "admin noscript loading stale"
_CHANGE = f"{_READ} no_multi"
_UNFINISHED = CommandError("The change has not finished. It may still take effect", "NOQUORUM")


def _find_service(server: DataNode, client: Client) -> CatalogService:
    if server.catalog is None or client.backend is not None:  # A gateway acts as a standalone server.
        raise CommandError(CLUSTER_DISABLED)
    return server.catalog


def _require_local_command(server: DataNode, client: Client, *args: bytes) -> None:
    """Raise CommandError unless the client could do the same to one node."""
    if (local := client.context.table.find([*args])) is None:
        raise CommandError(f"This needs {as_text(args[0])}, which rename-command has hidden")
    if error := server.users.check_permissions(client, local, [*args], False):
        raise error


def _require_reader(server: DataNode, client: Client) -> None:
    _require_local_command(server, client, b"ACL", b"LIST")
    _require_local_command(server, client, b"CONFIG", b"GET")


def _change(server: DataNode, client: Client, args: list[bytes], action: str, plan: Plan) -> bytes:
    return _reply_later(server, client, args, _find_service(server, client).change(client, action, plan))


def _reply_later(
    server: DataNode,
    client: Client,
    args: list[bytes],
    wait: Outcome,
    conclude: Callable[[int], bytes | CommandError] = integer,
) -> bytes:
    """Block the client until a change has ended. `conclude` turns the new version into the reply."""
    service, called = _find_service(server, client), client.command
    assert called is not None

    async def finish() -> None:
        result = await wait()
        outcome = result if isinstance(result, CommandError) else conclude(result)
        reply = client.dispatcher.fail(called, outcome) if isinstance(outcome, CommandError) else outcome
        if client.blocked is not None:
            client.dispatcher.count_unblocked(client, client.blocked)
            client.blocking.complete(client, reply)

    task = server.reactor.start_task(service, finish)
    client.blocking.defer(client, args, REPLY_TIMEOUT_MS, task.cancel, lambda client: _UNFINISHED.encode())
    return NO_REPLY


@node_command("catalog|create", arity=2, flags=_CHANGE, since="9.0.0", group="server")
def catalog_create(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CATALOG CREATE -> integer

    Lets the first node of a new cluster accept changes before it has slots, and returns the new version.
    Complexity: O(N) where N is the size of the catalog
    """
    return _reply_later(server, client, args, _find_service(server, client).create(client))


@node_command("catalog|set", arity=-4, flags=_CHANGE, since="9.0.0", group="server")
def catalog_set(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CATALOG SET name value [name value ...] [NX | DRYRUN] -> varies

    Atomically changes settings on all nodes, and returns the new version. The name `users` takes an ACL file.
    Four more pairs are options. `UNSET names` unsets settings, whose names are separated by spaces. `IFVERSION n` fails
    if users or settings have changed since that version. `REVOKED KEEP` fails if a revoked login or permission would
    work again.
    With maxmemory or its policy, `EVICT YES` lets the nodes evict keys to meet the limit.
    DRYRUN only returns what would be written.

    Complexity: O(N) where N is the size of the catalog
    """
    service, values = _find_service(server, client), dict(zip(map(bytes.lower, args[2::2]), args[3::2], strict=False))
    if (options := [*map(bytes.upper, args[2 + 2 * len(values) :])]) not in ([], [b"NX"], [b"DRYRUN"]):
        raise SyntaxError_
    version = parse_integer(values.pop(b"ifversion")) if b"ifversion" in values else None
    keeps_revoked, may_evict = _pop_option(values, b"revoked", b"KEEP"), _pop_option(values, b"evict", b"YES")
    if (text := values.pop(USERS.encode(), None)) is not None:
        _require_local_command(server, client, b"ACL", b"SETUSER")
    if values or may_evict:
        _require_local_command(server, client, b"CONFIG", b"SET")
    unset = _parse_names(client, values.pop(b"unset", b"").split())
    file = None if text is None else service.users.parse_file(text)
    settings = client.config.parse_shared({as_text(name): as_text(value) for name, value in values.items()})
    check_limits(settings, len(server.cluster.core.nodes))

    def plan(catalog: Catalog) -> Writes:
        # Changes of indexes do not count, or a busy application could keep every plan from being applied.
        if version is not None and not catalog.version_of(CONFIGURED) <= version <= catalog.stamp.version:
            raise CommandError(f"The catalog has version {catalog.stamp.version} now. Nothing was changed", "TRYAGAIN")
        writes = _plan_unset(unset, catalog) | service.users.plan(catalog, client.user.name, file, settings)
        if b"NX" in options and any(key in catalog.entries for key, value in writes.items() if value is not None):
            raise CommandError("The catalog already has one of these entries. Nothing was changed")
        writes[CONFIGURED,] = b""
        if may_evict and not LIMIT_SETTINGS.isdisjoint([*settings, *unset]):
            writes[EVICTION,] = b""
        return writes | plan_revocations(catalog, writes, server.users, may_restore=not keeps_revoked)

    if b"DRYRUN" in options:
        _require_reader(server, client)
        writes = {key: value for key, value in plan(service.catalog).items() if key[0] in (SETTING, USERS)}
        return client.resp.bulks([part for key, value in writes.items() for part in (key[-1].encode(), value)])
    actions = describe_settings(settings)
    actions += (f"unset {name}" for name in unset)
    if file:
        actions.append(service.users.describe_change(file))
    return _change(server, client, args, ", ".join(actions), plan)


def _pop_option(values: dict[bytes, bytes], name: bytes, word: bytes) -> bool:
    if (given := values.pop(name, b"").upper()) not in (b"", word):
        raise SyntaxError_
    return bool(given)


@node_command("catalog|unset", arity=-3, flags=_CHANGE, since="9.0.0", group="server")
def catalog_unset(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CATALOG UNSET name [name ...] -> integer

    Returns settings to the value in each node's config file, and returns the new version.
    Complexity: O(N) where N is the size of the catalog
    """
    _require_local_command(server, client, b"CONFIG", b"SET")
    names = _parse_names(client, args[2:])
    action = f"unset {', '.join(names)}"
    return _change(server, client, args, action, lambda catalog: _plan_unset(names, catalog) | {(CONFIGURED,): b""})


def _parse_names(client: Client, words: list[bytes]) -> list[str]:
    table = client.config.table
    return [table[name].name if name in table else name for name in (as_text(word).lower() for word in words)]


def _plan_unset(names: list[str], catalog: Catalog) -> Writes:
    for name in names:
        if name in SECRET_LINES:
            raise CommandError(f"Unsetting '{name}' could lock you out. Set it to the value that you want")
        if not catalog.version_of(SETTING, name):
            raise CommandError(f"The catalog has no setting '{name}'")
    return {(SETTING, name): None for name in names}


def _resolve_inner(server: DataNode, client: Client, args: list[bytes]) -> Command:
    """Return the command that `args` wraps, or raise CommandError unless the client could run it on this node.

    The wrapping subcommand needs no permission of its own, because its caller could as well visit every node.
    """
    if not client.authenticated:
        raise CommandError("Authentication required.", "NOAUTH")
    inner = client.context.table.resolve(args[2:])
    if not inner.takes(len(args) - 2):
        raise inner.arity_error()
    if error := server.users.check_permissions(client, inner, args[2:], False):
        raise error
    return inner


@node_command("catalog|covers", arity=-3, flags=f"{_CHANGE} no_auth", since="9.0.0", group="server")
def catalog_covers(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CATALOG COVERS command [arg [arg ...]] -> integer

    Returns 1 if CATALOG RUN takes a command, and 0 if each node has to run the command for itself.
    Complexity: O(N) where N is the number of arguments
    """
    service, inner = _find_service(server, client), _resolve_inner(server, client, args)
    return integer(is_covered(service.catalog, client.config, inner, args[2:]))


@node_command("catalog|run", arity=-3, flags=f"{_CHANGE} no_auth", since="9.0.0", group="server")
def catalog_run(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CATALOG RUN command [arg [arg ...]] -> varies

    Runs ACL SETUSER, ACL DELUSER, ACL LOAD or CONFIG SET for all present and future nodes, and returns its reply.
    Complexity: O(N) where N is the size of the catalog
    """
    service, inner = _find_service(server, client), _resolve_inner(server, client, args)
    if not is_covered(service.catalog, client.config, inner, args[2:]):
        raise CommandError(f"The catalog cannot hold this '{inner.name}' command. Send it to each node")
    members = len(server.cluster.core.nodes)
    edit = Edit(inner, args[2:], config=client.config, users=server.users, shared=service.users, members=members)
    wait = service.change(client, edit.action, edit.plan)
    return _reply_later(server, client, args, wait, lambda _: service.find_setting_error(edit.settings) or edit.reply)


@node_command("catalog|recordbackup", arity=3, flags=_CHANGE, since="9.0.0", group="server")
def catalog_recordbackup(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CATALOG RECORDBACKUP age -> integer

    Records that the last backup has the data of `age` seconds ago, and returns the new version.
    Complexity: O(N) where N is the size of the catalog
    """
    now_s = client.clock.real_unix_ms // 1000
    age_s = parse_integer_between(args[2], 0, now_s)
    return _change(server, client, args, "recorded a backup", lambda catalog: {(BACKUP,): b"%d" % (now_s - age_s)})


@node_command("catalog|get", arity=2, flags=_READ, since="9.0.0", group="server")
def catalog_get(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CATALOG GET -> map

    Returns the settings and users in this node's copy of the catalog, as CATALOG SET takes them.
    Complexity: O(N) where N is the size of the catalog
    """
    entries = _find_service(server, client).catalog.entries
    pairs = [(key[-1].encode(), entry.value) for key, entry in entries.items() if key[0] in (SETTING, USERS)]
    if pairs:  # The tools also form and grow clusters that hide CONFIG.
        _require_reader(server, client)
    return client.resp.bulk_map([part for pair in pairs for part in pair])


@node_command("catalog|status", arity=2, flags=_READ, since="9.0.0", group="server")
def catalog_status(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CATALOG STATUS -> array

    Returns this node's version of the catalog, why it is not in effect, and what local commands have overridden.
    Complexity: O(N) where N is the size of the catalog
    """
    service = _find_service(server, client)
    lists = service.list_problems(), service.list_differences()
    texts = (array([bulk(text.encode("utf-8", "surrogateescape")) for text in each]) for each in lists)
    return array([integer(server.cluster.core.myself.record.catalog.version), *texts])


@command("catalog|help", arity=2, flags="loading stale", since="9.0.0", group="server")
def catalog_help(client: Client, args: list[bytes]) -> bytes:
    """CATALOG HELP -> array

    Returns helpful text about the different subcommands.
    Complexity: O(1)
    """
    return container_help(client)
