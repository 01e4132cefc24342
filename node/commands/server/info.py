"""INFO, TIME and SHUTDOWN (Redis: server.c, db.c)."""

from ...execution.client import CLIENT_SCRIPT, Client
from ...protocol.errors import CommandError, SyntaxError_
from ...protocol.reply import NO_REPLY, OK, bulk_array
from ...scripting.scripting import Scripting
from ...server.base import Server
from ...server.data_node import DataNode
from ...server.info.info import info_text
from ...server.shutdown import FAILED, ShutdownOptions
from ..components import script_command, server_command

GROUP = "server"


@server_command(
    "info",
    arity=-1,
    flags="loading stale",
    since="1.0.0",
    group=GROUP,
    categories="dangerous",
    tips=("nondeterministic_output", "request_policy:all_shards", "response_policy:special"),
)
def info(server: Server, client: Client, args: list[bytes]) -> bytes:
    """INFO [section [section ...]] -> text

    Returns information and statistics about the server. `all` and `everything` select all sections.
    Complexity: O(1), or O(N) for N keys if keysizes is named
    """
    names = [arg.decode("utf-8", "surrogateescape") for arg in args[1:]]
    text = info_text(server, names)
    if client.origin.backend is not None:
        text = text.replace("\nredis_mode:cluster", "\nredis_mode:standalone")
        text = text.replace("\ncluster_enabled:1", "\ncluster_enabled:0")
    return client.resp.verbatim(text.encode("utf-8", "surrogateescape"))


@script_command(
    "time", arity=1, flags="loading stale fast", since="2.6.0", group=GROUP, tips=("nondeterministic_output",)
)
def time(scripting: Scripting, client: Client, args: list[bytes]) -> bytes:
    """TIME -> array

    Returns the server's Unix time as seconds and microseconds. A script gets its start time until it is busy.
    Complexity: O(1)
    """
    running = scripting.running if client.flags & CLIENT_SCRIPT else None
    if running is not None and not running.is_busy:
        microseconds = running.started_us
    else:
        microseconds = client.clock.to_data_us(client.clock.uncached_unix_us())
    return bulk_array([b"%d" % (microseconds // 1_000_000), b"%d" % (microseconds % 1_000_000)])


@server_command(
    "shutdown", arity=-1, flags="admin noscript loading stale no_multi allow_busy", since="1.0.0", group=GROUP
)
def shutdown(server: Server, client: Client, args: list[bytes]) -> bytes:
    """SHUTDOWN [NOSAVE | SAVE] [NOW] [FORCE] [FAILOVER] [ABORT] -> nothing, or an error

    Shuts down the server. It first fails over if FAILOVER is given, waits for replicas, and saves if save points are
    configured or SAVE is given.
    Complexity: O(N) when saving, where N is the number of keys, else O(1)
    """
    options = ShutdownOptions.parse(args, 1)
    if options.abort:
        if options.save or options.no_save or options.now or options.force or options.failover:
            raise SyntaxError_
        if not (isinstance(server, DataNode) and server.shutdown.abort()):
            raise CommandError("No shutdown in progress.")
        return OK
    if options.failover and not client.config.cluster_enabled:
        raise CommandError("SHUTDOWN FAILOVER is only supported in cluster mode.")
    busy = server.scripting.running if isinstance(server, DataNode) else None
    if busy is not None and not options.no_save:
        raise busy.busy_error
    if not server.request_shutdown(options):
        raise FAILED
    return server.shutdown.wait(client) if isinstance(server, DataNode) else NO_REPLY
