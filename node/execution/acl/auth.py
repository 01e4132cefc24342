"""Authentication for AUTH and HELLO (Redis: ACLAuthenticateUser).

An unauthenticated client has the CLIENT_AUTH flag, which limits it to commands that need no login.
"""

import logging
from collections.abc import Hashable

from ...networking.fairness import owner_of_address
from ...protocol.errors import CommandError, as_text
from ..client import Client
from ..client_info import host_of, ip_address_of
from ..interfaces import Reason
from ..secrets import REDACTED
from .login import Login, log_in, log_out
from .users import Users

log = logging.getLogger("pyredis")

WRONG_PASSWORD = "invalid username-password pair or user is disabled."
TOO_MANY_FAILURES = CommandError("Too many failed logins, try again later")
LOGIN_WAIT_MAX_MS = 30_000


def _login_address(client: Client) -> Hashable:
    """Return the host, or the IPv6 network, whose attempts a login uses. A trusted gateway may have named it."""
    socket_peer = client.peer if client.connection is None else client.connection.peer
    address = ip_address_of(client.peer) or ip_address_of(socket_peer)
    return None if address is None else owner_of_address(str(address))


def login_delay_ms(users: Users, client: Client, name: bytes) -> int:
    """Return how long a login as `name` must wait because of earlier failures from the client's address."""
    return users.login_throttle.delay_ms(_login_address(client), name, client.clock.monotonic_ms)


def block_if_throttled(users: Users, client: Client, args: list[bytes], name: bytes) -> bool:
    """Block the command until the client's address has its next attempt, and return whether it was blocked.

    The waiting commands then run again, oldest first. Once one has failed, the others block again.

    Raises:
        CommandError: If the client must wait but cannot block, as in MULTI.
    """
    delay_ms = login_delay_ms(users, client, name)
    if not delay_ms:
        return False
    if not client.may_block:
        raise TOO_MANY_FAILURES
    client.blocking.block(client, args, [], LOGIN_WAIT_MAX_MS, lambda _: TOO_MANY_FAILURES.encode(), kind="login")
    client.blocking.run_again_at(client, client.clock.monotonic_ms + delay_ms)
    return True


def authenticate(users: Users, client: Client, args: list[bytes], name: bytes, password: bytes) -> None:
    """Log the client in as `name`, or raise a WRONGPASS CommandError. The caller must have applied the throttle."""
    user, address = users.get(name), _login_address(client)
    is_valid = (user or users.superuser).accepts(password)  # An unknown user takes as long as a known one.
    if user is None or not is_valid:
        assert client.command is not None
        # An unknown name may be the password, as in `AUTH password user` or `HELLO 3 AUTH password SETNAME name`.
        users.log.add(client, client.command, Reason.AUTH, args[0], REDACTED if user is None else name)
        if users.login_throttle.record_failure(address, name, client.clock.monotonic_ms):
            log.warning("Too many logins from %s have failed: delaying further attempts", as_text(host_of(client)))
        raise CommandError(WRONG_PASSWORD, "WRONGPASS")
    users.login_throttle.record_success(address, name)
    log_in(client, Login.with_password(user, password))
    if client.frontend is not None:
        client.frontend.on_login(password)


def start_session(users: Users, client: Client) -> None:
    """Make a new client the default user. If that user needs a password, the client is a stranger until it logs in."""
    client.is_stranger = True
    reset_to_default_user(users, client)


def reset_to_default_user(users: Users, client: Client) -> None:
    """Make a client the default user, unauthenticated if that user needs a password."""
    if users.default.needs_password:
        client.switch_user(users.default)
        log_out(client)
    else:
        log_in(client, users.anonymous)
