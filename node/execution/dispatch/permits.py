"""A cache of admission decisions, so that a repeated command skips `Dispatcher.process`.

A permit lists the conditions under which the same decision would be made again. It can only allow a command: a request
that does not match one gets the full checks. Permits are stored with the user, who loses them when its rules change.
"""

from ...native.binding import overridden_in_c
from ...protocol.arguments.glob import matches
from ..client import (
    CLIENT_JOINING,
    CLIENT_MIGRATION,
    CLIENT_MULTI,
    CLIENT_NO_LISTENERS,
    CLIENT_NO_WRITES,
    CLIENT_READONLY,
    CLIENT_REPLICA,
    CLIENT_SCRIPT,
    CLIENT_TRACKING,
    Client,
)
from ..command import CHECK_CHANNELS, CHECK_KEYS, CHECK_STATUS, Command
from ..interfaces import Action, Permit

DATABASE_SHIFT = 22
"""A client's permits are filed under its flags, with the number of its database in the bits from here on."""

_CACHEABLE_FLAGS = (
    CLIENT_JOINING
    | CLIENT_MIGRATION
    | CLIENT_MULTI
    | CLIENT_NO_LISTENERS
    | CLIENT_NO_WRITES
    | CLIENT_READONLY
    | CLIENT_REPLICA
    | CLIENT_SCRIPT
    | CLIENT_TRACKING
)
"""With any other flag, every command of a client gets the full checks."""


def grant_permit(client: Client, command: Command, name: bytes, action: Action | None = None) -> None:
    """Remember that the client's command was admitted under `name`, unless that may depend on its arguments."""
    is_admin = "admin" in command.flags and not client.flags & CLIENT_REPLICA  # A replica sends an ACK for each commit.
    if client.flags & ~_CACHEABLE_FLAGS or command.parent or command.subcommands or is_admin:
        return
    user, index = client.user, client.db.index
    permits = user.permits.setdefault(client.flags | index << DATABASE_SHIFT, {})
    if name in permits or not (name.isupper() or name.islower()):  # Mixed case has too many spellings.
        return
    if (patterns := user.sufficient_patterns(command, index)) != ():
        # Any check that can reject a command may apply to a queued one.
        check_mask = ~CHECK_STATUS if command.name == "exec" else command.check_mask
        is_routed = bool(command.check_mask & CHECK_KEYS) and not client.flags & CLIENT_MIGRATION
        permits[name] = Permit(command, action, check_mask, patterns, is_routed)


@overridden_in_c("find_permit")
def find_permit(client: Client, args: list[bytes]) -> Permit | None:
    """Return the permit that matches a request, or None."""
    database = client.db
    try:
        permit = client.user.permits[client.flags | database.index << DATABASE_SHIFT][args[0]]
    except KeyError:
        return None
    command = permit.command
    if permit.check_mask & client.context.admission.mask or not command.args_min <= len(args) <= command.args_max:
        return None
    if permit.is_routed and database.served is not None:
        slot = command.common_slot(args)
        if slot < 0 or not database.served[slot] or client.only_slot not in (None, slot):
            return None
        if database.pinned_slot is not None and permit.check_mask & CHECK_CHANNELS:
            return None  # There, `served` describes only keys.
    return permit if permit.patterns is None or _keys_match(command, args, permit.patterns) else None


def _keys_match(command: Command, args: list[bytes], patterns: tuple[bytes, ...]) -> bool:
    return all(any(matches(pattern, args[at]) for pattern in patterns) for at in command.key_positions(args))
