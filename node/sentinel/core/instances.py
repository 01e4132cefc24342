"""The processes that a Sentinel watches: its connections to each, and what each has last said."""

from collections import deque
from collections.abc import Sequence
from functools import partial
from typing import Final, NamedTuple, Protocol

from pyredis_cluster.client.protocol.errors import ResponseError

from ...replication.lineage import Conflict
from ...replication.restart_guard import HELLO_CHANNEL
from .context import NEVER, Context
from .effects import InstanceLink, OnReply, ignore
from .messages import Address, Report, parse_report
from .settings import GroupSettings

PENDING_MAX: Final = 100
"""Periodic commands are skipped while this many are unanswered."""
MISSED_HELLOS_MAX: Final = 3
"""A subscription gets at least this Sentinel's own hellos. After this many silent periods, it is replaced."""
ROUND_TRIPS_KEPT: Final = 16
_SIGNS_OF_LIFE: Final = ("PONG", "LOADING", "MASTERDOWN")


class Owner(Protocol):
    """What an instance needs from its group."""

    settings: GroupSettings

    def notify(self, event: str, instance: Instance, detail: str = "") -> None: ...

    def on_report(self, node: DataServer, previous: Report) -> None: ...

    def on_message(self, node: DataServer, text: str) -> None: ...


class Vote(NamedTuple):
    """A Sentinel's latest vote. The leader is "*" if there is none, or if it was cast before a restart."""

    leader: str = "*"
    epoch: int = 0


class Instance:
    """A server or a peer, which is kept connected and pinged.

    Attributes:
        ping_status: The first word of the last reply to PING on the current link.
        awaited_since_ms: Since when a sign of life has been outstanding, if one is.
        down_since_ms: Since when it has been subjectively down (SDOWN), if it is.
        is_refusing: Whether the last attempt to connect has failed.
        round_trips_ms: How long the latest PINGs have taken.
    """

    def __init__(self, context: Context, owner: Owner, address: Address) -> None:
        self.address = address
        self.link = InstanceLink(context.emit)
        self.ping_status = ""
        self.awaited_since_ms: int | None = None
        self.down_since_ms: int | None = None
        self.is_refusing = False
        self.alive_ms = self.replied_ms = context.now_ms
        self.refused_ms = self.greeted_ms = self._pinged_ms = self._opened_ms = NEVER
        self.round_trips_ms = deque([0], ROUND_TRIPS_KEPT)
        self._spare = InstanceLink(context.emit)
        self._context = context
        self._owner = owner
        self._last_error = ""

    @property
    def is_connected(self) -> bool:
        return self.link.is_connected

    @property
    def is_down(self) -> bool:
        return self.down_since_ms is not None

    @property
    def can_send(self) -> bool:
        return self.link.is_connected and len(self.link.pending) < PENDING_MAX

    @property
    def silence_ms(self) -> int:
        return 0 if self.awaited_since_ms is None else self._context.age_ms(self.awaited_since_ms)

    def send(self, name: str, *args: object, on_reply: OnReply | None = None, link: InstanceLink | None = None) -> None:
        """Send a command. By default, an error becomes an event and any other reply is discarded."""
        name = self._owner.settings.renamed_commands.get(name, name)
        (link or self.link).send((name, *map(str, args)), on_reply or self._report_error)

    def disconnect(self) -> None:
        self.link.close()
        self._spare.close()

    def probe(self) -> None:
        """Reconnect or send a PING, if either is due."""
        context, down_after_ms = self._context, self._owner.settings.down_after_ms
        period_ms = min(context.timing.ping_period_ms, down_after_ms)
        if not self.link.is_open:
            self.is_refusing = self._opened_ms != NEVER and not self.link.local_ip
            if self.is_refusing:
                self.refused_ms = context.now_ms
            # Every reconfiguration kills the links that work, so those are replaced at once.
            if self.ping_status in _SIGNS_OF_LIFE or context.is_due(self._opened_ms, period_ms):
                self._connect()
        elif self._is_link_silent(down_after_ms):
            self.disconnect()
        elif self._is_link_silent(down_after_ms // 2) and not self._spare.is_open:
            # Redis reconnects at this point, in case only the link is broken. That would drop a slow reply.
            self._spare = self._open_link("spare")
            self.send("PING", on_reply=self._on_spare_pong, link=self._spare)
        elif context.is_due(self._pinged_ms, period_ms) and self.can_send:
            self._ping()

    def _is_link_silent(self, limit_ms: int) -> bool:
        context = self._context
        is_silent = bool(self.link.pending) and min(self.silence_ms, context.age_ms(self.replied_ms)) > limit_ms
        # A new link needs one round trip to connect, and another for its first reply.
        return is_silent and context.age_ms(self._opened_ms) > max(context.timing.link_age_min_ms, 2 * limit_ms)

    def _on_spare_pong(self, reply: object) -> None:
        self._on_pong(self._context.now_ms, reply)
        self.disconnect()

    def _credentials(self) -> tuple[str, str]:
        raise NotImplementedError

    def _connect(self) -> None:
        self._context.hosts.look_up(self.address.host)  # The name may have moved to another address.
        self._opened_ms, self.ping_status = self._context.now_ms, ""
        self.link = self._open_link("cmd")
        self._ping()

    def _open_link(self, purpose: str) -> InstanceLink:
        link = InstanceLink(self._context.emit)
        if address := self._context.hosts.resolve(self.address):
            link.open(address)
        user, password = self._credentials()
        if password:
            self.send("AUTH", *filter(None, (user, password)), on_reply=ignore, link=link)
        self.send("CLIENT", "SETNAME", f"sentinel-{self._context.my_id[:8]}-{purpose}", on_reply=ignore, link=link)
        return link

    def _ping(self) -> None:
        self._pinged_ms = self._context.now_ms
        if self.awaited_since_ms is None:
            self.awaited_since_ms = self._pinged_ms
        self.send("PING", on_reply=partial(self._on_pong, self._pinged_ms))

    def _on_pong(self, sent_ms: int, reply: object) -> None:
        self._spare.close()
        self.round_trips_ms.append(self._context.age_ms(sent_ms))
        self.ping_status = str(reply).partition(" ")[0]
        self.replied_ms, self.is_refusing = self._context.now_ms, False
        if self.ping_status in _SIGNS_OF_LIFE:
            self.alive_ms, self.awaited_since_ms = self.replied_ms, None
        elif self.ping_status == "BUSY" and self.is_down:
            self.send("SCRIPT", "KILL")

    def _report_error(self, reply: object) -> None:
        if isinstance(reply, ResponseError) and reply.message != self._last_error:
            self._last_error = reply.message
            self._owner.notify("-command-error", self, f"#{reply.message}")


class Peer(Instance):
    """Another Sentinel that monitors the same primary."""

    def __init__(self, context: Context, owner: Owner, address: Address, peer_id: str) -> None:
        super().__init__(context, owner, address)
        self.id = peer_id
        self.hello_ms = context.now_ms
        self.asked_ms = self.answered_ms = NEVER
        self.sees_primary_down = False
        self.vote = Vote()
        self.answered_epoch = 0
        """The last epoch in which it has answered a request for its vote."""

    def _credentials(self) -> tuple[str, str]:
        return self._context.peer_credentials


class DataServer(Instance):
    """A primary or a replica. It is also polled with INFO, and has a second link that receives hellos.

    Attributes:
        is_fresh: Whether `report` was requested after the last call of `refresh`.
        role_since_ms: When its role or its upstream last changed or was told to.
        rebooted_ms: When it was seen to have restarted, if it has not answered PONG since.
        has_boot_role: Whether it was seen to restart, and still has the role of that report, whatever its upstream.
    """

    def __init__(self, context: Context, owner: Owner, address: Address) -> None:
        super().__init__(context, owner, address)
        self.report = Report()
        self.is_fresh = False
        self.role_since_ms = context.now_ms
        self.rebooted_ms: int | None = None
        self.has_boot_role = False
        self.reported_ms = self._polled_ms = self._heard_ms = NEVER
        self._refreshes = 0
        self._polled_link: InstanceLink | None = None
        """The link on which a report is awaited."""
        self._subscription = InstanceLink(context.emit)

    @property
    def is_connected(self) -> bool:
        return self.link.is_connected and self._subscription.is_connected and not self._subscription.pending

    def is_same_server(self, other: DataServer) -> bool:
        return other is self or self.report.run_id == other.report.run_id != ""

    def follows(self, other: DataServer) -> bool:
        upstream = self.report.upstream
        return upstream is not None and self._context.hosts.is_same(upstream, other.address)

    def disconnect(self) -> None:
        super().disconnect()
        self._subscription.close()

    def poll(self, period_ms: int) -> None:
        """Request a report if one is due, and keep the subscription alive."""
        context = self._context
        # Requests that pile up at a slow server would delay its PONG, so that it would be taken for down.
        if context.is_due(self._polled_ms, period_ms) and self.can_send and self._polled_link is not self.link:
            self._request_report()
        if self._subscription.is_open:
            silence_ms, timing = context.age_ms(self._heard_ms), context.timing
            if silence_ms > timing.link_age_min_ms and silence_ms > MISSED_HELLOS_MAX * timing.publish_period_ms:
                self._subscription.close()
        elif self.link.is_connected and context.is_due(self._heard_ms, context.timing.ping_period_ms):
            self._subscribe()

    def refresh(self) -> None:
        """Request a report that reflects everything sent so far."""
        self._refreshes += 1
        self.is_fresh = False
        self._request_report()

    def recheck(self) -> None:
        """Like `refresh`, and also renew `ping_status` and `is_refusing`."""
        self.is_refusing = False
        if self.link.is_open:
            self._ping()
            self.refresh()
        else:
            self._connect()

    def transact(self, commands: Sequence[tuple[str, *tuple[object, ...]]], on_reply: OnReply = ignore) -> None:
        """Send commands as one transaction."""
        self.send("MULTI")
        for command in commands:
            self.send(*command)
        self.send("EXEC", on_reply=on_reply)

    def reconfigure(self, primary: DataServer) -> None:
        """Make it follow `primary`, or be the primary. Its clients are disconnected, so that they ask again."""
        host, port = ("NO", "ONE") if self.is_same_server(primary) else self._context.hosts.announced(primary.address)
        kills = [("CLIENT", "KILL", "TYPE", kind) for kind in ("normal", "pubsub")]
        # ACL rules and `rename-command` lines that were written for Redis's Sentinel name SLAVEOF, not REPLICAOF.
        self.transact([("SLAVEOF", host, port), *kills], lambda _: self._subscribe())
        # Hardened servers reject CONFIG. That must not abort the transaction, which may be lifting a fence.
        self.send("CONFIG", "REWRITE")
        self.role_since_ms = self._context.now_ms
        self.recheck()

    def _credentials(self) -> tuple[str, str]:
        return self._owner.settings.user, self._owner.settings.password

    def _connect(self) -> None:
        super()._connect()
        self.refresh()
        self._subscribe()

    def _on_pong(self, sent_ms: int, reply: object) -> None:
        super()._on_pong(sent_ms, reply)
        if self.ping_status == "PONG":
            self.rebooted_ms = None
        elif self.ping_status == Conflict.BEHIND:
            self._request_report()

    def _request_report(self) -> None:
        self._polled_ms, self._polled_link = self._context.now_ms, self.link
        self.send("INFO", on_reply=partial(self._on_info, self._refreshes))

    def _on_info(self, refreshes: int, reply: object) -> None:
        self._polled_link = None
        if (report := parse_report(reply)) is None:
            self._report_error(reply)
            return
        previous, self.report = self.report, report
        self.reported_ms, self.is_fresh = self._context.now_ms, refreshes == self._refreshes
        if (report.role, report.upstream) != (previous.role, previous.upstream):
            self.role_since_ms = self.reported_ms
        if report.role != previous.role:
            self.has_boot_role = False
        if previous.run_id not in ("", report.run_id):
            self.has_boot_role = True
            self.rebooted_ms = None if self.ping_status == "PONG" else self.reported_ms
            self._owner.notify("+reboot", self)
        self._owner.on_report(self, previous)

    def _subscribe(self) -> None:
        self._subscription.close()
        self._subscription, self._heard_ms = self._open_link("pubsub"), self._context.now_ms
        self._subscription.on_push = self._on_push
        self.send("SUBSCRIBE", HELLO_CHANNEL, on_reply=self._on_push, link=self._subscription)

    def _on_push(self, reply: object) -> None:
        self._heard_ms = self._context.now_ms
        match reply:
            case ["message", channel, str(text)] if channel == HELLO_CHANNEL:
                self._owner.on_message(self, text)
            case ResponseError():
                self._report_error(reply)
                self._subscription.close()
