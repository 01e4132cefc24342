"""How a gateway's connection to a node becomes the client's own user.

The gateway presents the client's password. That is not enough for a client that logged in by certificate, or that has
changed its own password. A gateway that has logged in as a node may therefore vouch for the client instead, provided
that the user has the same credentials on both nodes. Such a login ends with the gateway's own.
"""

import hmac

from ...execution.acl.auth import authenticate
from ...execution.acl.login import Login, log_in
from ...execution.acl.users import Users, node_credentials
from ...execution.client import Client
from ...execution.client_info import is_valid_attribute
from ...execution.interfaces import Proof
from ...protocol.errors import CommandError


def can_vouch(client: Client) -> bool:
    """Return whether the client is `masteruser`, or could give itself any permission anyway."""
    if not client.authenticated:
        return False
    user = client.user
    if client.config.masteruser and user.name == node_credentials(client.config)[0]:
        return True
    setuser = client.context.table.original[b"acl|setuser"]
    return user.denial(setuser, [b"ACL", b"SETUSER", user.name], client.db.index) is None


def require_node(client: Client) -> None:
    """Raise CommandError unless `can_vouch` holds, for commands that act on behalf of other users."""
    if not can_vouch(client):
        raise CommandError("Only other nodes may run this command", "NOPERM")


def needs_password(users: Users, name: bytes, digest: bytes, voucher: Proof | None) -> bool:
    """Return whether `switch_to` insists on the password, so that the limit on failed logins applies."""
    user = users.get(name)
    if user is None:
        return True
    is_trusted = voucher is not None and voucher.is_valid
    return user.needs_password and not (is_trusted and hmac.compare_digest(digest, user.credentials_digest()))


def switch_to(
    users: Users, client: Client, name: bytes, password: bytes, digest: bytes, *, voucher: Proof | None
) -> None:
    """Switch a gateway's connection to the user `name`. `voucher` is the gateway's own login, if `can_vouch` holds.

    Raises:
        CommandError: WRONGPASS, if the password is wrong and the gateway cannot vouch for the client.
    """
    user = users.get(name)
    if user is None or needs_password(users, name, digest, voucher):
        authenticate(users, client, [b"AUTH"], name, password)
    elif user.accepts(password):
        log_in(client, Login.with_password(user, password))
    else:
        log_in(client, Login(user, None, voucher))


def proxied_address(client: Client, claimed: bytes) -> bytes:
    """Return the address to record for a connection that acts for the client at `claimed`.

    An address has login attempts of its own, so only a node or a user with `+cluster|gateway` may name one. For any
    other gateway, the result is not an IP address.

    Raises:
        CommandError: If the address contains spaces or control characters.
    """
    if not is_valid_attribute(claimed):
        raise CommandError("Invalid client address")
    may_name = can_vouch(client) or (client.authenticated and client.user.is_granted(b"cluster|gateway"))
    return claimed if may_name else b"via-" + client.peer
