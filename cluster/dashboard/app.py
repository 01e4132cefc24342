"""The HTTP API. Every endpoint takes a JSON object by POST, and all but `login` require a session."""

import json
import math
import secrets
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path
from typing import Any

import trio
from pyredis_cluster.client.protocol.error_texts import MAX_CLIENTS
from pyredis_cluster.node.networking.fairness import FairLimiter, OverloadedError, Owner, owner_of_address
from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.middleware.trustedhost import TrustedHostMiddleware
from starlette.requests import ClientDisconnect, Request
from starlette.responses import JSONResponse
from starlette.routing import Mount, Route
from starlette.staticfiles import StaticFiles
from starlette.types import ASGIApp

from ..admin.connections import Access
from ..admin.plan import Address
from ..admin.topology import Topology
from ..diagnostics.events import merge_events
from ..errors import NodeRefused, NodeUnreachable, OperatorError
from ..local.target import Target
from ..shell.session import Session
from . import actions, keys, search, values, views
from .monitor import Monitor, connect, responding_addresses
from .security import Login, Logins, Proposal, SameOriginMiddleware, authorize, verify_user
from .views import Json

BODY_MAX_BYTES = 65_536
BODY_TIMEOUT_S = 10.0
LOGIN_ATTEMPTS_MAX = (16, 8, 2)
"""The most at a time: in all, per network and per address. A failed one counts for another LOGIN_FAILURE_DELAY_S."""
NODE_REQUESTS_MAX = (16, 6, 6, 4)
"""The most at a time: in all, per user, and per network and address of a user. Likewise for the next two."""
PREVIEWS_MAX = (3, 1)
VERIFICATIONS_MAX = (8, 2)
LOGIN_FAILURE_DELAY_S = 1.0
VERIFY_PERIOD_S = 5.0
VERIFY_WAIT_S = 0.5
"""How long a request waits for the verification of its user, which a frozen node can delay."""
PROPOSAL_LIFETIME_S = 300.0
EVENTS_SHOWN = 300


class Dashboard:
    """The state and the endpoints of a dashboard. Its actions run in `nursery`, one at a time.

    Attributes:
        token: The token that grants the dashboard's own credentials, or None if users log in with theirs.
    """

    def __init__(
        self, target: Target, monitor: Monitor, nursery: trio.Nursery, *, read_only: bool, acl_login: bool
    ) -> None:
        self._target = target
        self._monitor = monitor
        self._nursery = nursery
        self._is_read_only = read_only
        self._logins = Logins()
        self.token = None if acl_login else self._logins.add(target.access, (), math.inf)
        self._job: actions.Job | None = None
        self._login_attempts = FairLimiter(*LOGIN_ATTEMPTS_MAX)
        self._verifications = FairLimiter(*VERIFICATIONS_MAX)
        # Separate queues, so that a request that needs only the CPU never waits for a node.
        cpu, nodes, previews = FairLimiter(1), FairLimiter(*NODE_REQUESTS_MAX), FairLimiter(*PREVIEWS_MAX)
        self._endpoints: dict[str, tuple[FairLimiter, Callable[[Login, Json], Awaitable[Json]]]] = {
            "cluster": (cpu, self._cluster),
            "history": (cpu, self._history),
            "events": (cpu, self._events),
            "check": (nodes, partial(self._read_nodes, partial(views.check_all_slots, target=target))),
            "slots": (nodes, partial(self._read_nodes, views.measure_slots)),
            "slow-commands": (nodes, partial(self._read_nodes, views.list_slow_commands)),
            "hot-keys": (nodes, partial(self._read_nodes, views.list_hot_keys)),
            "big-keys": (nodes, partial(self._read_nodes, views.list_big_keys)),
            "scan": (nodes, self._scan),
            "key": (nodes, self._key),
            "indexes": (nodes, self._indexes),
            "search": (nodes, self._search),
            "command": (nodes, self._command),
            "preview": (previews, self._preview),
            "confirm": (nodes, self._confirm),
        }

    def make_app(self, hosts: Sequence[str]) -> ASGIApp:
        """Return the application. It answers only to these host names, which defeats DNS rebinding."""
        routes = [
            Route("/api/{name}", self._respond, methods=["POST"]),
            Mount("/", StaticFiles(directory=Path(__file__).with_name("static"), html=True)),
        ]
        return SameOriginMiddleware(TrustedHostMiddleware(Starlette(routes=routes), hosts, www_redirect=False))

    async def _respond(self, request: Request) -> JSONResponse:
        try:
            return JSONResponse(await self._dispatch(request))
        except HTTPException as error:
            return JSONResponse({"error": error.detail, "acl_login": self.token is None}, error.status_code)
        except OverloadedError:
            return JSONResponse({"error": "Too many requests are waiting. This one did not run. Try again."}, 429)
        except OperatorError as error:
            return JSONResponse({"error": str(error).encode(errors="replace").decode()}, 409)

    async def _dispatch(self, request: Request) -> Json:
        name = request.path_params["name"]
        assert request.client is not None
        visitor = owner_of_address(request.client.host)
        if name == "login" and self.token is None:
            return await self._log_in(visitor, await _read_body(request))
        token = request.headers.get("authorization", "").removeprefix("Bearer ")
        login = await self._authenticate(token)
        if name == "logout" and self.token is None:
            self._logins.remove_if(lambda each: each is login)
            return {}
        if name not in self._endpoints:
            raise HTTPException(404)
        limiter, endpoint = self._endpoints[name]
        body = await _read_body(request)
        async with limiter.admit((login.access.username, *visitor)):
            return await endpoint(login, body)

    # Sessions

    async def _log_in(self, visitor: Owner, body: Json) -> Json:
        access = replace(
            self._target.access, username=_field(body, "username", str), password=_field(body, "password", str)
        )
        if not (access.username and access.password and f"{access.username}{access.password}".isprintable()):
            raise HTTPException(401, "Enter a user name and a password.")
        async with self._login_attempts.admit((*visitor, access.username)):
            try:
                await _in_thread(verify_user, self._any_address(), access, self._target.access)
            except NodeRefused as error:
                with trio.CancelScope(shield=True):  # Disconnecting must not shorten the delay.
                    await trio.sleep(LOGIN_FAILURE_DELAY_S)
                raise HTTPException(401, error.message) from None
        return {"token": self._logins.add(access, visitor)}

    async def _authenticate(self, token: str) -> Login:
        if self.token is None and (login := self._logins.find(token)) is not None:
            if time.monotonic() - login.verified_s > VERIFY_PERIOD_S:
                login.verified_s, login.verification_ended = time.monotonic(), trio.Event()
                self._nursery.start_soon(self._verify_again, login.access, login.verification_ended)
            if login.verification_ended is not None:
                with trio.move_on_after(VERIFY_WAIT_S):
                    await login.verification_ended.wait()
        if (login := self._logins.find(token)) is None:
            raise HTTPException(401, "")
        return login

    async def _verify_again(self, access: Access, ended: trio.Event) -> None:
        """End the sessions of credentials that have lost access. They survive an outage."""
        try:
            async with self._verifications.admit((access.username, access.password)):
                await _in_thread(verify_user, self._any_address(), access, self._target.access)
        except NodeRefused as error:
            if error.code not in ("BUSY", "LOADING") and MAX_CLIENTS not in error.message:
                self._logins.remove_if(lambda login: login.access == access)
        except NodeUnreachable, OverloadedError:
            pass
        ended.set()

    def _any_address(self) -> Address:
        return secrets.choice(responding_addresses(self._monitor.topology()))

    def _require_writable(self) -> None:
        if self._is_read_only:
            raise HTTPException(403, "This dashboard is read-only.")

    # What the monitor has collected

    async def _cluster(self, login: Login, body: Json) -> Json:
        job = self._job
        # An error message can quote a key that other users may not see.
        output = job.text if job and job.access.username == login.access.username else ""
        return {
            **views.describe_cluster(self._monitor.topology(), self._monitor.readings(), self._target),
            "user": login.access.username,
            "acl_login": self.token is None,
            "is_read_only": self._is_read_only,
            "is_local": self._target.local is not None,
            "job": job and {"id": job.id, "command": job.command, "output": output, "exit_code": job.exit_code},
        }

    async def _history(self, login: Login, body: Json) -> Json:
        after_s = _field(body, "after_s", int)
        return {"samples": [sample for sample in self._monitor.history.samples if int(sample["at_s"] or 0) > after_s]}

    async def _events(self, login: Login, body: Json) -> Json:
        merged = merge_events(self._monitor.events, self._monitor.topology())
        return {"events": [*map(asdict, merged[-EVENTS_SHOWN:])]}

    # What is read from the nodes on request, as the user

    async def _read_nodes(self, read: Callable[[Topology], Json], login: Login, body: Json) -> Json:
        with connect(self._monitor.topology(), login.access) as topology:
            return await _in_thread(read, topology)

    def _open_session(self, login: Login, body: Json, reply_max_bytes: int = keys.REPLY_MAX_BYTES) -> Session:
        return keys.open_session(self._monitor.topology(), login.access, _field(body, "database", int), reply_max_bytes)

    async def _scan(self, login: Login, body: Json) -> Json:
        cursor, pattern, kind = (_field({"type": "", **body}, name, str) for name in ("cursor", "pattern", "type"))
        with self._open_session(login, body) as session:
            return await _in_thread(keys.scan_page, session, self._monitor.topology(), cursor, pattern, kind)

    async def _key(self, login: Login, body: Json) -> Json:
        with self._open_session(login, body, values.REPLY_MAX_BYTES) as session:
            return await _in_thread(values.describe_key, session, keys.parse_line(_field(body, "key", str))[0])

    async def _indexes(self, login: Login, body: Json) -> Json:
        with self._open_session(login, body) as session:
            return await _in_thread(search.list_indexes, session)

    async def _search(self, login: Login, body: Json) -> Json:
        index, query = keys.parse_line(_field(body, "index", str))[0], _field(body, "query", str)
        with self._open_session(login, body, values.REPLY_MAX_BYTES) as session:
            return await _in_thread(search.run_query, session, index, query, _field(body, "page", int))

    async def _command(self, login: Login, body: Json) -> Json:
        args = keys.parse_line(_field(body, "line", str))
        if self._is_read_only and not await _in_thread(
            keys.is_read, self._monitor.topology(), self._target.access, args
        ):
            self._require_writable()
        with self._open_session(login, body) as session:
            return await _in_thread(keys.run_command, session, args)

    # Actions

    async def _preview(self, login: Login, body: Json) -> Json:
        self._require_writable()
        topology = self._monitor.topology()
        body = {"node": "", "source": "all", "slots": 0, "by": "slots", **body}
        action, node, source, by = (_field(body, name, str) for name in ("action", "node", "source", "by"))
        slots = _field(body, "slots", int)
        job = actions.plan_job(self._target, login.access, topology, action, node, source, slots, by)
        await self._authorize(job)
        text = await actions.preview(job, topology)
        login.proposal = Proposal(job, actions.fingerprint(topology))
        return {"ticket": login.proposal.ticket, "command": job.command, "text": text}

    async def _confirm(self, login: Login, body: Json) -> Json:
        self._require_writable()
        proposal, login.proposal = login.proposal, None
        if (
            proposal is None
            or proposal.ticket != _field(body, "ticket", str)
            or time.monotonic() - proposal.at_s > PROPOSAL_LIFETIME_S
        ):
            raise OperatorError("This preview has expired. Nothing was changed. Preview the action again.")
        await self._authorize(proposal.job)
        if proposal.fingerprint != actions.fingerprint(self._monitor.topology()):
            raise OperatorError(
                "The cluster has changed since the preview. Nothing was done. Preview the action again."
            )
        if self._job is not None and self._job.exit_code is None:
            raise OperatorError(f"`{self._job.command}` is still running. Wait for it to finish.")
        self._job = proposal.job
        self._nursery.start_soon(proposal.job.run, actions.ACTION_TIMEOUT_S)
        return {}

    async def _authorize(self, job: actions.Job) -> None:
        if self.token is None:
            await _in_thread(authorize, self._any_address(), job, self._target.access)


async def _in_thread[Value](function: Callable[..., Value], *args: Any) -> Value:
    """Call a function in a thread, bypassing Trio's shared queue. A `FairLimiter` must have admitted the caller."""
    return await trio.to_thread.run_sync(function, *args, limiter=trio.CapacityLimiter(1))


async def _read_body(request: Request) -> Json:
    if request.headers.get("content-type") != "application/json":
        raise HTTPException(415)
    data = b""
    try:
        with trio.fail_after(BODY_TIMEOUT_S):
            async for chunk in request.stream():
                data += chunk
                if len(data) > BODY_MAX_BYTES:
                    raise HTTPException(413, f"A request may have at most {BODY_MAX_BYTES:,} bytes.")
        body = json.loads(data)
    except ValueError, RecursionError, trio.TooSlowError, ClientDisconnect:
        body = None
    if not isinstance(body, dict):
        raise HTTPException(400, "Expected a JSON object.")
    return body


def _field[Value](body: Json, name: str, kind: type[Value]) -> Value:
    value = body.get(name)
    if type(value) is not kind:
        raise HTTPException(400, f"Expected the field '{name}' of type {kind.__name__}.")
    return value
