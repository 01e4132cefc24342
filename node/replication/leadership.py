"""Whether a standalone primary may serve, and under which epoch. docs/guides/sentinel.md describes the rule.

A primary that restarts may have lost data, or have been replaced. So our Sentinel compares the copies and grants it an
epoch, as the voters of a cluster do. Replicas also report their positions to the primary itself, which protects them
when the Sentinels are Redis's, or are late.

Redis's Sentinels grant nothing, so a hello that names this server as the primary counts as their grant.
"""

from __future__ import annotations

import enum
import logging
import re
from collections.abc import Callable, Collection
from contextlib import suppress
from pathlib import PurePath
from typing import Final

from pyredis_cluster.gossip.model.position import NO_DATA, Position

from ..execution.admission import Admission
from ..execution.client import Client
from ..execution.client_info import local_address
from ..execution.command import CHECK_ANY, Command
from ..execution.context import NodeContext
from ..execution.pubsub.channels import PubSub
from ..host.files import write_atomically
from ..host.system import HOST
from ..protocol.errors import CommandError

log = logging.getLogger("pyredis")

HELLO_CHANNEL: Final = "__sentinel__:hello"
"""Every Sentinel subscribes to this on the servers that it monitors."""
WAIT: Final = "wait"
HOLD: Final = "hold"
LEAD: Final = "lead"
"""Our Sentinel's orders. It publishes them on that channel, so that it needs no other permissions than Redis's."""
STOPPED: Final = "stopped "
"""Followed by its final position, what a primary that shuts down tells the Sentinels on that channel."""
AHEAD: Final = "ahead"
"""The state in INFO of a replica that has more."""
BEHIND: Final = "BEHIND"
"""The error code for PING. Sentinels take MASTERDOWN, which other commands get, as a sign of life."""
DEADLINE_MS: Final = 10_000
"""After this long without an order, a node concludes that it has no Sentinels, or only Redis's."""

REPLICAS_MAX: Final = 1024

_ADDRESS: Final = re.compile(r"^([\w.:%-]+) (\d{1,5})$", re.ASCII | re.MULTILINE)
_GROUP_ID: Final = "0" * 40
"""The shard ID of the epochs that Sentinels grant."""
_GRANT: Final = re.compile(LEAD.encode() + rb" (\d{1,19}) (\d{1,19})")
_HELLO: Final = re.compile(rb"(?:[^,]+,){5}(?P<host>[^,]+),(?P<port>\d{1,5}),(?P<config_epoch>\d{1,18})")
_WAITING: Final = CommandError(
    "This master has restarted, and waits for Sentinel. REPLICAOF NO ONE overrides that.", "LOADING"
)
_UNANNOUNCED: Final = CommandError("Sentinel has not announced this master yet.", "READONLY")
_BEHIND_TEXT: Final = (
    "This master has restarted with less data than a replica, and waits for Sentinel to replace it. "
    "To keep its data instead, run REPLICAOF NO ONE."
)


class LeaderState(enum.StrEnum):
    """The values of `leader_state` in INFO."""

    STARTING = "starting"
    """It has just started and knows of no Sentinel. It serves, but yields to a monitored replica with later data."""
    WAITING = "waiting"
    """It has restarted under Sentinel, and serves neither clients nor replicas."""
    BEHIND = "behind"
    """Like WAITING, but a replica has later data. Any Sentinel sees it as down, and there is no deadline."""
    PROMOTED = "promoted"
    """Our Sentinel has promoted it. That failover may still be abandoned, so it takes no writes before its epoch."""
    NONE = "none"
    """It has no grant. It is a replica, has been promoted in another way, or has none of our Sentinels."""
    LEADING = "leading"


class Leadership:
    """The state of a standalone server. In a cluster it stays NONE.

    Attributes:
        replicas: Those that have followed it, or have asked since its restart, each with whether it has later data.
            While it waits, INFO lists them, so that even a new Sentinel compares all copies.
    """

    def __init__(self, context: NodeContext, pubsub: PubSub, open_backlog: Callable[[], None]) -> None:
        self.state = LeaderState.NONE
        self.replicas: dict[tuple[str, int], bool] = {}
        self._context = context
        self._clock = context.clock
        self._journal = context.journal
        self._pubsub = pubsub
        self._open_backlog = open_backlog
        self._monitored_until_ms = self._deadline_ms = self._dirty_before = 0
        self._loaded: Position | None = None
        self._marker = PurePath(f"monitored-by-sentinel-{context.config.port or context.config.tls_port}")
        """Lists `replicas`. Unlike the epoch, it survives without persistence, and is not copied with a snapshot."""

    @property
    def has_epoch(self) -> bool:
        return self._journal.epoch.shard_id == _GROUP_ID

    @property
    def position(self) -> Position:
        journal = self._journal
        return Position(*journal.epoch.position(journal.offset)[1:] if self.has_epoch else (0, 0, journal.offset))

    @property
    def is_monitored(self) -> bool:
        """Whether a Sentinel of any kind may promote this node."""
        self._look_for_sentinels()
        return self.has_epoch or self._clock.monotonic_ms < self._monitored_until_ms

    @property
    def _has_sentinels(self) -> bool:
        return bool(self._pubsub.channels.count(HELLO_CHANNEL.encode()))

    def _look_for_sentinels(self) -> None:
        if self._has_sentinels:
            self._monitored_until_ms = self._clock.monotonic_ms + DEADLINE_MS

    @property
    def _can_lead(self) -> bool:
        state = self._context.state
        return not (state.is_replica or state.is_loading or self._context.config.cluster_enabled)

    @property
    def _is_undecided(self) -> bool:
        return self.state in (LeaderState.STARTING, LeaderState.WAITING)

    @property
    def _is_unconfirmed(self) -> bool:
        return self._is_undecided or self.state is LeaderState.BEHIND

    @property
    def lacks_files(self) -> bool:
        """Whether it has started empty in spite of persistence, so that no deadline ends its wait for the replicas."""
        config, is_replica = self._context.config, self._context.state.is_replica
        is_empty = self.position == NO_DATA if is_replica else self._is_unconfirmed and self._loaded == NO_DATA
        return is_empty and bool(config.appendonly or config.save)

    def _become(self, state: LeaderState) -> None:
        self.state, self._deadline_ms = state, self._clock.monotonic_ms + DEADLINE_MS
        self._dirty_before = self._context.keyspace.dirty
        if state in (LeaderState.WAITING, LeaderState.BEHIND, LeaderState.PROMOTED):
            self._context.admission.add(Admission.UNCONFIRMED_PRIMARY, CHECK_ANY, self._reject)
        else:
            self._context.admission.remove(Admission.UNCONFIRMED_PRIMARY)

    def _reject(self, client: Client, command: Command, args: list[bytes]) -> CommandError | None:
        uses_data = command.is_data_command and command.group not in ("pubsub", "transactions")  # Sentinels need these.
        if self.state is LeaderState.PROMOTED:
            return _UNANNOUNCED if uses_data and "readonly" not in command.flags else None
        is_rejected = uses_data or command.name == "sync"
        if self.state is LeaderState.WAITING:
            return _WAITING if is_rejected else None
        if command.name == "ping":
            return CommandError(_BEHIND_TEXT, BEHIND)
        return CommandError(_BEHIND_TEXT, "MASTERDOWN") if is_rejected else None

    def on_restart(self, loaded_offset: int | None) -> None:
        """Handle the start as a primary. The offset is None if there is data that was saved without one."""
        self._end_epoch()
        self._loaded = None if loaded_offset is None else self.position._replace(offset=loaded_offset)
        if self.has_epoch:
            self._loaded = self.position
        with suppress(OSError):
            found = _ADDRESS.findall(HOST.read_file(self._marker).decode(errors="replace"))
            self.replicas = {(host, int(port)): False for host, port in found}
        self._become(LeaderState.WAITING if HOST.exists(self._marker) else LeaderState.STARTING)

    def on_role_assigned(self) -> None:
        """Handle REPLICAOF, by which a Sentinel or an operator overrides any wait."""
        self._end_epoch()
        if self.state is LeaderState.WAITING and not (self._context.state.is_replica or self._has_sentinels):
            self._give_up_epochs()
        elif self._can_lead and self.has_epoch and self._has_sentinels:
            self._create_marker()
        self._become(LeaderState.NONE)

    def _end_epoch(self) -> None:
        # 1. B is promoted, but that failover is aborted. 2. A goes on writing, and restarts. If the offset that B has
        # gained meanwhile counted, B could replace A.
        if self.has_epoch and not self._context.state.is_replica:
            self._journal.epoch.end(self._journal.offset)
            self._journal.append_control(self._journal.epoch.entry())

    def admit_replica(self, address: tuple[str, int], position: Position | None) -> None:
        """Check a replica that asks for a sync, and raise CommandError if it must keep its data for now."""
        is_ahead = position is not None and (position > self._loaded if self._loaded else position.epoch > 0)
        if position and self._is_unconfirmed and (address in self.replicas or len(self.replicas) < REPLICAS_MAX):
            self.replicas[address] = is_ahead
        if self._is_undecided and is_ahead:
            log.warning("%s Replica %s:%d is at %s, not %s.", _BEHIND_TEXT, *address, position, self._loaded)
            self._become(LeaderState.BEHIND)
        if self.state is LeaderState.BEHIND:
            raise CommandError(_BEHIND_TEXT, "MASTERDOWN")
        if self.state is LeaderState.WAITING:
            raise CommandError(_WAITING.message, "LOADING")

    def obey(self, client: Client, message: bytes) -> bool:
        """Act on a Sentinel's message, and return whether it was an order rather than a hello."""
        if message == WAIT.encode():
            if self._is_undecided:
                self._become(LeaderState.WAITING)
            return True
        if message == HOLD.encode():
            if self._can_lead and self.state is LeaderState.NONE:
                self._create_marker()
                self._become(LeaderState.PROMOTED)
            return True
        if grant := _GRANT.fullmatch(message):
            if self._can_lead and self.state not in (LeaderState.BEHIND, LeaderState.LEADING):
                self._lead(int(grant[1]), int(grant[2]))
            return True
        if (hello := _HELLO.fullmatch(message)) and self._has_address(client, hello["host"], int(hello["port"])):
            if self.state is LeaderState.PROMOTED and self._clock.monotonic_ms >= self._deadline_ms:
                self._become(LeaderState.NONE)  # Our Sentinel has died before its grant.
            self._renew_epoch(int(hello["config_epoch"]))
        return False

    def _has_address(self, client: Client, host: bytes, port: int) -> bool:
        """Return whether this is the address that the client has reached, or the one that this server announces."""
        config = self._context.config
        local_host, _, local_port = local_address(client).rpartition(b":")
        local = local_host.strip(b"[]"), int(local_port or 0)
        announced = config.replica_announce_ip.encode() or local[0], config.replica_announce_port or local[1]
        return (host, port) in (local, announced)

    def _renew_epoch(self, config_epoch: int = 0) -> None:
        """Let the writes of a primary without a grant count toward its position."""
        # 1. Redis's Sentinel promotes B. 2. B saves, writes, and crashes. Its file must not tie with its replica.
        # 3. C is promoted without having followed B. Only the config epoch orders these two.
        own = self.position
        is_outdated = self._journal.epoch.end_offset is not None or config_epoch > own.config_epoch
        if self.state is LeaderState.NONE and self._can_lead and self.has_epoch and is_outdated:
            self._start_epoch(max(config_epoch, own.config_epoch), own.epoch + 1)

    def _create_marker(self) -> None:
        if not HOST.exists(self._marker):
            self._save_marker()

    def _save_marker(self) -> None:
        try:
            write_atomically(
                self._marker, (f"{host} {port}\n".encode(errors="replace") for host, port in self.replicas)
            )
        except OSError as error:
            log.warning("Cannot write %s: %s. A restart may not wait for Sentinel.", self._marker, error.strerror)

    def _start_epoch(self, config_epoch: int, epoch: int) -> None:
        self._open_backlog()
        self._journal.epoch.start(_GROUP_ID, config_epoch, epoch, may_drop_tail=False)
        self._journal.append_control(self._journal.epoch.entry())

    def _lead(self, config_epoch: int, epoch: int) -> None:
        self.replicas = {}  # The file keeps the old ones until a replica has this epoch.
        self._create_marker()
        self._start_epoch(config_epoch, epoch)
        self._become(LeaderState.LEADING)
        log.info("Sentinel has confirmed this master at %s.", self.position)

    def announce_stop(self) -> None:
        if self.has_epoch:
            self._pubsub.publish(HELLO_CHANNEL.encode(), f"{STOPPED}{self.position}".encode())

    def cron(self, followers: Collection[tuple[str, int]]) -> None:
        if self.state is LeaderState.LEADING and (new := [each for each in followers if each not in self.replicas]):
            self.replicas = dict.fromkeys([*self.replicas, *new][-REPLICAS_MAX:], False)
            self._save_marker()
        # Hellos may name it by an address that it does not know. Writes alone prove nothing: it may be a stray.
        if followers and self._context.keyspace.dirty != self._dirty_before:
            self._renew_epoch()
        self._look_for_sentinels()
        # 1. B replaces A. 2. All stop. 3. A returns long before the others. If it served, B could be made to copy it.
        if self.state is LeaderState.WAITING and (self.lacks_files or not self._has_sentinels):
            self._deadline_ms = self._clock.monotonic_ms + DEADLINE_MS
        elif self._is_undecided and self._clock.monotonic_ms >= self._deadline_ms:
            if self.state is LeaderState.WAITING:  # It keeps its epoch, or any older copy would outrank it.
                log.warning("No pyredis-sentinel has been in touch since the restart. Serving without its grant.")
            else:
                self._give_up_epochs()
            self._become(LeaderState.NONE)

    def _give_up_epochs(self) -> None:
        """Become a server that no Sentinel has monitored."""
        with suppress(OSError):
            HOST.unlink(self._marker)
        if self.has_epoch:
            self._journal.epoch.clear()
            self._journal.append_control(self._journal.epoch.entry())
