"""CLIENT TRACKING and related subcommands for client-side caching (Redis: networking.c, tracking.c)."""

from collections.abc import Sequence

from ...execution.client import CLIENT_CACHING, Client, TrackingState
from ...execution.command import command
from ...execution.pubsub.tracking import check_prefixes
from ...protocol.arguments.numbers import parse_integer
from ...protocol.arguments.options import Options, flag, repeated
from ...protocol.errors import CommandError, SyntaxError_
from ...protocol.reply import MINUS_ONE, OK, bulk, bulk_array, integer
from ...server.base import Server
from ..components import server_command

QUERY = "noscript loading stale"
GROUP = "connection"


class _TrackingOptions(Options):
    redirects: Sequence[int] = repeated("REDIRECT", parse_integer)
    is_broadcast: bool = flag("BCAST")
    prefixes: Sequence[bytes] = repeated("PREFIX", bytes)
    opt_in: bool = flag("OPTIN")
    opt_out: bool = flag("OPTOUT")
    no_loop: bool = flag("NOLOOP")


def _check_options(options: _TrackingOptions, current: TrackingState | None) -> None:
    """Reject options that conflict with each other or with the client's current tracking mode."""
    if options.prefixes and not options.is_broadcast:
        raise CommandError("PREFIX option requires BCAST mode to be enabled")
    advice = "before disabling tracking for this client, and then re-enabling it with a different mode."
    if current is not None and current.is_broadcast != options.is_broadcast:
        raise CommandError(f"You can't switch BCAST mode on/off {advice}")
    if options.is_broadcast and (options.opt_in or options.opt_out):
        raise CommandError("OPTIN and OPTOUT are not compatible with BCAST")
    if options.opt_in and options.opt_out:
        raise CommandError("You can't specify both OPTIN mode and OPTOUT mode")
    if current is not None and ((options.opt_in and current.opt_out) or (options.opt_out and current.opt_in)):
        raise CommandError(f"You can't switch OPTIN/OPTOUT mode {advice}")
    if options.is_broadcast:
        check_prefixes(current.prefixes if current is not None else (), options.prefixes)


@server_command("client|tracking", arity=-3, flags=QUERY, since="6.0.0", group=GROUP)
def client_tracking(server: Server, client: Client, args: list[bytes]) -> bytes:
    """CLIENT TRACKING <ON | OFF> [REDIRECT client-id] [PREFIX prefix [PREFIX prefix ...]] [BCAST] [OPTIN] [OPTOUT] [NOLOOP] -> OK

    Controls server-assisted client-side caching for the connection.
    Complexity: O(1). Some options may introduce additional complexity.
    """  # noqa: E501
    options = _TrackingOptions.parse(args, 3) if len(args) > 3 else _TrackingOptions()
    if len(options.redirects) > 1:
        raise CommandError("A client can only redirect to a single other client")
    target = server.clients.get(options.redirects[0]) if options.redirects else client
    if target is None:
        raise CommandError("The client ID you want redirect to does not exist")
    mode = args[2].lower()
    if mode == b"off":
        server.tracking.disable(client)
        return OK
    if mode != b"on":
        raise SyntaxError_
    _check_options(options, client.tracking)
    tracked = TrackingState(client, server.tracking)
    tracked.redirect_id = options.redirects[0] if options.redirects else 0
    tracked.is_broadcast, tracked.no_loop = options.is_broadcast, options.no_loop
    tracked.opt_in, tracked.opt_out = options.opt_in, options.opt_out
    tracked.prefixes = dict.fromkeys(options.prefixes or [b""]) if options.is_broadcast else {}
    server.tracking.enable(tracked)
    return OK


@command("client|caching", arity=3, flags=QUERY, since="6.0.0", group=GROUP)
def client_caching(client: Client, args: list[bytes]) -> bytes:
    """CLIENT CACHING <YES | NO> -> OK

    Instructs the server whether to track the keys in the next request.
    Complexity: O(1)
    """
    tracked = client.tracking
    if tracked is None:
        raise CommandError(
            "CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled"
        )
    word = args[2].lower()
    if word == b"yes" and not tracked.opt_in:
        raise CommandError("CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.")
    if word == b"no" and not tracked.opt_out:
        raise CommandError("CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.")
    if word not in (b"yes", b"no"):
        raise SyntaxError_
    client.flags |= CLIENT_CACHING
    return OK


@command("client|getredir", arity=2, flags=QUERY, since="6.0.0", group=GROUP)
def client_getredir(client: Client, args: list[bytes]) -> bytes:
    """CLIENT GETREDIR -> integer

    Returns the client ID to which the connection's tracking notifications are redirected: 0 for none, -1 without
    tracking.
    Complexity: O(1)
    """
    return MINUS_ONE if client.tracking is None else integer(client.tracking.redirect_id)


@command("client|trackinginfo", arity=2, flags=QUERY, since="6.2.0", group=GROUP)
def client_trackinginfo(client: Client, args: list[bytes]) -> bytes:
    """CLIENT TRACKINGINFO -> map

    Returns information about server-assisted client-side caching for the connection.
    Complexity: O(1)
    """
    tracked, resp = client.tracking, client.resp
    fields = [
        (b"flags", resp.bulk_set(tracked.flags if tracked is not None else [b"off"])),
        (b"redirect", client_getredir(client, args)),
        (b"prefixes", bulk_array([*tracked.prefixes] if tracked is not None else [])),
    ]
    return resp.map([part for name, value in fields for part in (bulk(name), value)])
