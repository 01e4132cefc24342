"""Authentication for AUTH and HELLO (Redis: ACLAuthenticateUser).

An unauthenticated client has the CLIENT_AUTH flag, which limits it to commands that need no login.
"""

from __future__ import annotations

import logging

from ...protocol.errors import CommandError
from ..client import Client
from ..client_info import host_of
from ..interfaces import Reason
from ..secrets import REDACTED
from .failed_logins import FREE_FAILURES, LoginKey
from .users import Users, set_authenticated

log = logging.getLogger("pyredis")

WRONG_PASSWORD = "invalid username-password pair or user is disabled."


def _login_key(users: Users, client: Client, name: bytes) -> LoginKey:
    return host_of(client), name if users.get(name) is not None else b""


def login_delay_ms(users: Users, client: Client, name: bytes) -> int:
    """Return how long a login as `name` must wait because of earlier failures from the client's host."""
    return users.failed_logins.delay_ms(_login_key(users, client, name), client.clock.monotonic_ms)


def block_if_throttled(users: Users, client: Client, args: list[bytes], name: bytes) -> bool:
    """Block the command if too many logins as `name` have failed, and return whether it was blocked.

    Raises:
        CommandError: If the client must wait but cannot block, as in MULTI.
    """
    command = client.command
    delay_ms = login_delay_ms(users, client, name)
    if not delay_ms or client.blocked is not None:
        return False
    if not client.may_block:
        raise CommandError("Too many failed logins, try again later")
    assert command is not None
    client.blocking.block(
        client, args, [], delay_ms, lambda client: client.dispatcher.execute(client, command, args), kind="login"
    )
    return True


def authenticate(users: Users, client: Client, args: list[bytes], name: bytes, password: bytes) -> None:
    """Log the client in as `name`, or raise a WRONGPASS CommandError."""
    now_ms = client.clock.monotonic_ms
    user = users.get(name)
    is_valid = (user or users.superuser).accepts(password)  # An unknown user takes as long as a known one.
    if user is None or not is_valid:
        assert client.command is not None
        # An unknown name may be the password, as in `AUTH password user` or `HELLO 3 AUTH password SETNAME name`.
        users.log.add(client, client.command, Reason.AUTH, args[0], REDACTED if user is None else name)
        if users.failed_logins.record_failure(_login_key(users, client, name), now_ms) == FREE_FAILURES:
            host = host_of(client).decode("utf-8", "backslashreplace")
            log.warning("%d logins from %s have failed: delaying further attempts", FREE_FAILURES, host)
        raise CommandError(WRONG_PASSWORD, "WRONGPASS")
    users.failed_logins.record_success(_login_key(users, client, name))
    client.switch_user(user)
    set_authenticated(client, True)
    if client.frontend is not None:
        client.frontend.on_login(password)


def reset_to_default_user(users: Users, client: Client) -> None:
    """Make a new or RESET client the default user, unauthenticated if that user needs a password."""
    default = users.default
    client.switch_user(default)
    set_authenticated(client, not default.needs_password)
