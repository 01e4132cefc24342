"""CONFIG subcommands (Redis: config.c)."""

import logging

from ...config.rewrite import rewrite
from ...execution.acl.protected import is_allowed
from ...execution.client import Client
from ...execution.command import command
from ...execution.memory.eviction_hold import LIMIT_SETTINGS
from ...protocol.errors import CommandError, as_text
from ...protocol.reply import OK
from ...server.data_node import DataNode
from ..components import node_command
from ..docs import container_help

log = logging.getLogger("pyredis")

ADMIN = "admin noscript loading stale"
GROUP = "server"
ALL_NODES = ("request_policy:all_nodes", "response_policy:all_succeeded")


def _encode(value: str) -> bytes:
    return value.encode("utf-8", "surrogateescape")


@command("config|get", arity=-3, flags=ADMIN, since="2.0.0", group=GROUP)
def config_get(client: Client, args: list[bytes]) -> bytes:
    """CONFIG GET parameter [parameter ...] -> map

    Returns the values of the configuration parameters that match the given names or glob patterns.
    Complexity: O(N) where N is the number of parameters
    """
    found = client.config.get(*map(as_text, args[2:]))
    return client.resp.bulk_map([_encode(part) for pair in found.items() for part in pair])


@node_command("config|set", arity=-4, flags=ADMIN, since="2.0.0", group=GROUP, tips=ALL_NODES)
def config_set(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CONFIG SET parameter value [parameter value ...] -> OK

    Atomically sets configuration parameters at run time.
    Complexity: O(N) where N is the number of parameters
    """
    config = client.config
    with server.users.changed_by(client):
        config.set_pairs(
            [as_text(arg) for arg in args[2:]],
            protected=is_allowed(client, config.enable_protected_configs),
            loading=server.state.is_loading or server.replication.async_loading,
        )
    if any(as_text(name).lower() in LIMIT_SETTINGS for name in args[2::2]):
        server.eviction.hold.end()
    return OK


@node_command("config|rewrite", arity=2, flags=ADMIN, since="2.8.0", group=GROUP, tips=ALL_NODES)
def config_rewrite(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CONFIG REWRITE -> OK

    Saves the current configuration to the config file, preserving its comments and order.
    Complexity: O(N) where N is the size of the config file
    """
    config, users = client.config, server.users
    if config.path is None:
        raise CommandError("The server is running without a config file")
    users.require_requirepass_to_last()
    try:
        rewrite(config, config.path, () if config.aclfile else users.lines_to_save())
    except OSError as error:
        log.warning("CONFIG REWRITE failed: %s", error.strerror)
        raise CommandError(f"Rewriting config file: {error.strerror}") from error
    log.info("CONFIG REWRITE executed with success.")
    return OK


@node_command("config|resetstat", arity=2, flags=ADMIN, since="2.0.0", group=GROUP, tips=ALL_NODES)
def config_resetstat(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CONFIG RESETSTAT -> OK

    Resets the server's statistics.
    Complexity: O(1)
    """
    server.reset_stats()
    return OK


@command("config|help", arity=2, flags="loading stale", since="5.0.0", group=GROUP)
def config_help(client: Client, args: list[bytes]) -> bytes:
    """CONFIG HELP -> array

    Returns helpful text about the different subcommands.
    Complexity: O(1)
    """
    return container_help(client)
