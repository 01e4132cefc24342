"""Logging in: AUTH and HELLO (Redis: acl.c, ACLAuthenticateUser).

Law: a client that isn't authenticated has CLIENT_AUTH, so that dispatch lets it only to what needs no login.
"""

from __future__ import annotations

import logging

from ..errors import CommandError
from ..networking.client import Client
from ..networking.client_info import host_of
from .failed_logins import FREE_FAILURES, Place
from .rules import Reason
from .users import set_authenticated

log = logging.getLogger("pyredis")

WRONG_PASSWORD = "invalid username-password pair or user is disabled."


def _place(client: Client, name: bytes) -> Place:
    return host_of(client), name if client.server.users.get(name) is not None else b""


def login_delay_ms(client: Client, name: bytes) -> int:
    """Return how long a login as `name` must wait because of earlier failures from the client's host."""
    return client.server.users.failed_logins.delay_ms(_place(client, name), client.server.clock.now_ms)


def has_to_wait(client: Client, args: list[bytes], name: bytes) -> bool:
    """has_to_wait(client, args, user's name) -> True if too many logins failed: the command is parked, and runs later.

    CommandError where it can't wait, as in MULTI.
    """
    server, command = client.server, client.command
    delay_ms = login_delay_ms(client, name)
    if not delay_ms or client.blocked is not None:
        return False
    if not client.may_block:
        raise CommandError("Too many failed logins, try again later")
    assert command is not None
    server.blocking.block(
        client, args, [], delay_ms, lambda client: server.dispatcher.execute(client, command, args), kind="login"
    )
    return True


def authenticate(client: Client, args: list[bytes], name: bytes, password: bytes) -> None:
    """authenticate(client, args, name, password): the client is that user now; CommandError WRONGPASS if not."""
    users, now_ms = client.server.users, client.server.clock.now_ms
    user = users.get(name)
    right = (user or users.superuser).accepts(password)  # a name that nobody has takes as long
    if user is None or not right:
        assert client.command is not None
        users.log.add(client, client.command, Reason.AUTH, args[0], name)
        if users.failed_logins.failed(_place(client, name), now_ms) == FREE_FAILURES:
            host = host_of(client).decode("utf-8", "backslashreplace")
            log.warning("%d logins from %s have failed: further ones have to wait", FREE_FAILURES, host)
        raise CommandError(WRONG_PASSWORD, "WRONGPASS")
    users.failed_logins.succeeded(_place(client, name))
    client.become(user)
    set_authenticated(client, True)
    if client.frontend is not None:
        client.frontend.on_login(password)


def begin_as_default(client: Client) -> None:
    """begin_as_default(client): it is the default user, who may have to log in: a new client, or one after RESET."""
    default = client.server.users.default
    client.become(default)
    set_authenticated(client, not default.needs_password)
