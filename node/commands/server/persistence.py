"""SAVE, BGSAVE, BGREWRITEAOF and LASTSAVE."""

from pyredis_cluster.client.protocol.error_texts import SAVE_IN_PROGRESS

from ...execution.client import Client
from ...persistence.snapshots import ChildActiveError
from ...protocol.errors import CommandError, SyntaxError_
from ...protocol.reply import OK, integer, simple
from ...server.data_node import DataNode
from ..components import node_command

_IN_PROGRESS = CommandError(SAVE_IN_PROGRESS)
_FAILED = CommandError("Failed to write the RDB file. Check the server log for details.")


@node_command("save", arity=1, flags="admin noscript no_async_loading no_multi", since="1.0.0", group="server")
def save(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """SAVE -> OK

    Synchronously saves the dataset to the RDB file, blocking all clients.

    Complexity: O(n) in the number of keys of all databases.
    """
    persistence = server.persistence
    if persistence.child_active:
        raise _IN_PROGRESS
    if not persistence.save():
        raise _FAILED
    return OK


@node_command("bgsave", arity=-1, flags="admin noscript no_async_loading", since="1.0.0", group="server")
def bgsave(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """BGSAVE [SCHEDULE] -> simple string

    Saves the dataset to the RDB file in a forked process. Inside a transaction, the save is scheduled for later.

    Complexity: O(1).
    """
    if len(args) > 2 or (len(args) == 2 and args[1].upper() != b"SCHEDULE"):
        raise SyntaxError_
    persistence = server.persistence
    if persistence.child_active:
        raise _IN_PROGRESS
    if client.transaction is not None:
        persistence.scheduled = True
        return simple(b"Background saving scheduled")
    try:
        persistence.bgsave()
    except ChildActiveError:
        raise _IN_PROGRESS from None
    except OSError:
        raise _FAILED from None
    return simple(b"Background saving started")


@node_command("bgrewriteaof", arity=1, flags="admin noscript no_async_loading", since="1.0.0", group="server")
def bgrewriteaof(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """BGREWRITEAOF -> simple string

    Compacts the append-only file by rewriting it in a forked process.

    Complexity: O(1).
    """
    persistence, rewriting = server.persistence, server.append_only.rewriting
    if rewriting.active:
        raise CommandError("Background append only file rewriting already in progress")
    if not persistence.can_fork:
        rewriting.schedule()
        return simple(b"Background append only file rewriting scheduled")
    try:
        rewriting.begin()
    except OSError:
        raise CommandError(
            "Can't execute an AOF background rewriting. Please check the server logs for more information."
        ) from None
    return simple(b"Background append only file rewriting started")


@node_command(
    "lastsave",
    arity=1,
    flags="loading stale fast",
    categories="admin dangerous",
    since="1.0.0",
    group="server",
    tips=("nondeterministic_output",),
)
def lastsave(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """LASTSAVE -> integer

    Returns the Unix time of the last successful save, or of startup if there was none.

    Complexity: O(1).
    """
    return integer(server.persistence.last_save.unix_ms // 1000)
