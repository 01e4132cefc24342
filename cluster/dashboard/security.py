"""Authentication for the dashboard, and the checks and headers that apply to every request.

The browser sends its session in an `Authorization: Bearer` header, never in a cookie. Another site cannot make it
send that header, which rules out CSRF, and other servers on the same host never receive it.
"""

import hashlib
import secrets
import time
from collections.abc import Callable
from dataclasses import dataclass, field

import trio
from pyredis_cluster.node.networking.fairness import FairSet, Owner
from starlette.datastructures import Headers, MutableHeaders
from starlette.responses import PlainTextResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from ..admin.connections import Access, AdminConnection
from ..admin.plan import Address
from ..admin.topology import read_member
from ..diagnostics.events import read_events
from ..errors import NodeRefused
from .actions import Job

TOKEN_BYTES = 32
LOGINS_MAX = 256
LOGIN_LIFETIME_S = 12 * 3600.0

# For each action, the command that a user must be allowed to run.
_REQUIRED_COMMANDS = {
    "failover": "CLUSTER FAILOVER",
    **dict.fromkeys(("kill", "restart"), "SHUTDOWN"),
    **dict.fromkeys(("reshard", "rebalance"), "CLUSTER MIGRATESLOTS SLOTSRANGE 0 0 NODE id"),
}
_HEADERS = {
    "content-security-policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
        "base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'"
    ),
    "x-content-type-options": "nosniff",
    "referrer-policy": "same-origin",
    "cross-origin-opener-policy": "same-origin",
    "cross-origin-resource-policy": "same-origin",
    "cache-control": "no-store",
}


class SameOriginMiddleware:
    """Reject requests that another site's page made, and add the security headers to all responses."""

    def __init__(self, app: ASGIApp) -> None:
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            await send({"type": "websocket.close"})
            return

        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                MutableHeaders(scope=message).update(_HEADERS)
            await send(message)

        headers = Headers(scope=scope)
        own_origin = f"{scope['scheme']}://{headers.get('host')}"
        is_foreign = headers.get("origin", own_origin) != own_origin
        app = PlainTextResponse("Cross-origin requests are not allowed", 403) if is_foreign else self._app
        await app(scope, receive, send_with_headers)


@dataclass(frozen=True, slots=True)
class Proposal:
    """An action that was previewed. Sending `ticket` back confirms it."""

    job: Job
    fingerprint: int
    ticket: str = field(default_factory=lambda: secrets.token_urlsafe(TOKEN_BYTES))
    at_s: float = field(default_factory=time.monotonic)


@dataclass(slots=True)
class Login:
    """A session. Everything that it asks of a node is sent with `access`."""

    access: Access
    expires_s: float
    verified_s: float = field(default_factory=time.monotonic)
    verification_ended: trio.Event | None = None
    proposal: Proposal | None = None


class Logins:
    """The sessions, by the hash of their token, so that the time of a lookup reveals nothing about a token."""

    def __init__(self) -> None:
        self._by_hash: dict[bytes, Login] = {}
        self._hashes: FairSet[bytes] = FairSet(LOGINS_MAX)

    def add(self, access: Access, visitor: Owner, lifetime_s: float = LOGIN_LIFETIME_S) -> str:
        """Start a session and return its token. If there are too many, the user with the most loses one."""
        self.remove_if(lambda login: login.expires_s <= time.monotonic())
        token = secrets.token_urlsafe(TOKEN_BYTES)
        if (evicted := self._hashes.add(_hash(token), (access.username, *visitor))) is not None:
            del self._by_hash[evicted]
        self._by_hash[_hash(token)] = Login(access, time.monotonic() + lifetime_s)
        return token

    def find(self, token: str) -> Login | None:
        login = self._by_hash.get(_hash(token))
        return login if login is not None and time.monotonic() < login.expires_s else None

    def remove_if(self, should_end: Callable[[Login], bool]) -> None:
        for token_hash, login in list(self._by_hash.items()):
            if should_end(login):
                del self._by_hash[token_hash]
                self._hashes.discard(token_hash)


def _hash(token: str) -> bytes:
    return hashlib.sha256(token.encode()).digest()


def verify_user(address: Address, user: Access, own: Access) -> None:
    """Raise NodeRefused unless a user has a password, knows it, and may read all that the monitor shares.

    `own` is the dashboard's login, which needs the permission for ACL GETUSER.
    """
    with AdminConnection(address, user) as connection:
        read_member(connection, allow_standalone=True)
        try:
            read_events(connection, after_id=1 << 62)
        except NodeRefused as error:
            if error.code == "NOPERM":
                raise
    with AdminConnection(address, own) as connection:
        fields = connection.call("ACL", "GETUSER", user.username)
    if not fields or b"nopass" in fields[fields.index(b"flags") + 1]:
        raise NodeRefused(address, "AUTH", "a user without a password cannot log in to the dashboard")


def authorize(address: Address, job: Job, own: Access) -> None:
    """Raise NodeRefused unless a job's user can still log in, and has the ACL permission for its action.

    The nodes cannot check this themselves for signals, or for the files that a reshard writes.
    """
    verify_user(address, job.access, own)
    command = _REQUIRED_COMMANDS[job.words[0]]
    with AdminConnection(address, own) as connection:
        verdict = connection.text("ACL", "DRYRUN", job.access.username, *command.split())
    if verdict != "OK":
        raise NodeRefused(address, job.words[0], verdict)
