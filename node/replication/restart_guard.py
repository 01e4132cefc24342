"""A monitored replica does not give up later data for a primary that has restarted with less.

The replica sends its lineage before PSYNC, and the primary rejects a sync that would break the rule. If the replica
can take its place, the primary also stops serving, so that any Sentinel fails over. Redis does not compare lineages,
so a replica of Redis does that itself. docs/guides/sentinel.md describes the rule.
"""

import logging
from contextlib import suppress
from pathlib import PurePath
from typing import Final, NamedTuple

from ..execution.admission import Admission
from ..execution.client import Client
from ..execution.command import CHECK_ANY, Command
from ..execution.context import NodeContext
from ..execution.pubsub.channels import PubSub
from ..host.files import write_atomically
from ..host.system import HOST
from ..protocol.errors import CommandError
from .lineage import (
    Branches,
    Cause,
    Conflict,
    Lineage,
    encode_branches,
    find_conflict,
    parse_branches,
    read_lineage,
)

log = logging.getLogger("pyredis")

HELLO_CHANNEL: Final = "__sentinel__:hello"
"""Every Sentinel subscribes and publishes to this on the servers that it monitors."""
MONITORED_AUX: Final = b"pyredis-monitored"
AHEAD: Final = "ahead"
"""The state in a primary's INFO of a replica that should replace it."""
REPLICAS_MAX: Final = 1024
SERVED_LINEAGES_MAX: Final = 8

_BEHIND_TEXT: Final = (
    "This master has restarted with less data than a replica, and waits for Sentinel to replace it. "
    "To keep its data instead, run REPLICAOF NO ONE."
)


class Claim(NamedTuple):
    """What a monitored replica says about its data, with REPLCONF CLAIM.

    Attributes:
        is_stray: Whether Sentinel has taken it back from a primary that Sentinel had not announced.
        has_refused: Whether it has kept its data at any attempt since its last sync.
    """

    lineage: Lineage
    is_stray: bool = False
    can_lead: bool = True
    has_refused: bool = False

    def encode(self) -> bytes:
        branches, offset = self.lineage
        return b"%b %d %d %d %d" % (encode_branches(branches), offset, self.is_stray, self.can_lead, self.has_refused)

    def find_conflict(self, primary: Lineage, *, uptime_s: int, has_keys: bool, is_known: bool) -> Conflict | None:
        """Compare with a primary. `is_known` is false if its lineage does not show where its keys come from."""
        conflict = find_conflict(primary, self.lineage, uptime_s=uptime_s, is_stray=self.is_stray)
        # Without a position, every start from Redis's AOF would look like a loss. Only an empty primary proves one.
        if has_keys and not (self.lineage.branches and (is_known or primary.is_related(self.lineage))):
            return Conflict.DIVERGED if conflict and self.has_refused else None
        return Conflict.DIVERGED if conflict and not self.can_lead else conflict

    def find_conflict_with_redis(self, text: str, *, is_promoted: bool) -> Conflict | None:
        """Compare with the INFO of a primary that does not understand claims."""
        info = dict(line.partition(":")[::2] for line in text.splitlines())
        try:
            primary = read_lineage(info, Cause.FAILOVER if is_promoted else Cause.START)
            uptime_s = int(info["uptime_in_seconds"])
        except KeyError, ValueError:
            return None
        if info.get("role") != "master":
            return None
        has_keys = ":keys=" in text
        may_have_loaded = has_keys and (info.get("aof_enabled") == "1" or primary.branches[0].offset > 0)
        if has_keys and not primary.offset:
            primary = primary._replace(offset=1)  # Redis counts no writes until it has a replica.
        # Redis cannot yield, so it takes writes until it is replaced. Only a total loss justifies giving those up.
        claim = self._replace(can_lead=False) if may_have_loaded else self
        return claim.find_conflict(primary, uptime_s=uptime_s, has_keys=has_keys, is_known=not may_have_loaded)


def parse_claim(text: bytes) -> Claim:
    try:
        branches, offset, is_stray, can_lead, has_refused = text.split(b" ", 4)
        return Claim(
            Lineage(parse_branches(branches), int(offset)), is_stray == b"1", can_lead == b"1", has_refused == b"1"
        )
    except ValueError:
        raise CommandError("Invalid REPLCONF claim") from None


def uses_data(command: Command) -> bool:
    """Return whether a server with unusable data rejects a command. Sentinels still need pub/sub and transactions."""
    return command.is_data_command and command.group not in ("pubsub", "transactions")


class RestartGuard:
    """Knows whether Sentinel monitors this server, and applies the rule to the replicas that ask for a sync.

    Attributes:
        ahead: The replicas that should replace this primary. While there are any, it serves no data.
        has_redis_aof: Whether this process has loaded an AOF that Redis has written, and that has no position.
    """

    def __init__(self, context: NodeContext, pubsub: PubSub) -> None:
        self.ahead: list[tuple[str, int]] = []
        self.has_redis_aof = False
        self._context = context
        self._pubsub = pubsub
        self._marker = PurePath(f"monitored-by-sentinel-{context.config.port or context.config.tls_port}")
        """A restarted replica syncs before any Sentinel has reconnected, so a file has to remind it."""
        self._was_monitored = self._is_saved = self._is_greeted = HOST.exists(self._marker)
        self._served: list[Branches] = []
        """The lineages that Redis replicas have copied. They remember only an ID, so the marker file has the rest."""
        if self._was_monitored:
            with suppress(OSError):
                self._served = [*map(parse_branches, HOST.read_file(self._marker).split())]
        self._started_ms = self._written_offset = self._dirty = 0

    @property
    def is_monitored(self) -> bool:
        has_sentinels = self._is_greeted or self._pubsub.channels.count(HELLO_CHANNEL.encode()) > 0
        return has_sentinels and not self._context.config.cluster_enabled

    def mark_monitored(self) -> bool:
        """Remember that Sentinel monitors this server, and return whether that is news."""
        if self._is_saved or self._context.config.cluster_enabled:
            return False
        is_news, self._is_greeted = not self._is_greeted, True
        try:
            write_atomically(self._marker, [encode_branches(each) + b"\n" for each in self._served])
            self._is_saved = True
        except OSError as error:
            if is_news:
                log.warning(
                    "Cannot write %s: %s. After a restart, this server may not know that Sentinel monitors it, "
                    "and may copy a primary that has lost data. Make the directory writable.",
                    self._marker,
                    error.strerror,
                )
        return is_news

    def on_data_loaded(self, offset: int) -> None:
        self._started_ms = self._context.clock.monotonic_ms
        self._written_offset, self._dirty = offset, self._context.keyspace.dirty

    def update_written_offset(self) -> int:
        """Return the offset at the first call after the last write. PINGs and messages since then are no data."""
        if self._dirty != self._context.keyspace.dirty:
            self._written_offset, self._dirty = self._context.journal.offset, self._context.keyspace.dirty
        return self._written_offset

    def count_keys(self) -> int:
        return sum(map(len, self._context.keyspace.databases))

    def on_redis_replica(self, branches: Branches) -> None:
        """Record what a Redis replica is about to copy. This server may crash before a data file has these IDs."""
        if branches and branches not in self._served:
            self._served, self._is_saved = [branches, *self._served][:SERVED_LINEAGES_MAX], False
            if self.is_monitored:
                self.mark_monitored()

    def infer_claim(self, own: Lineage, replid: str, offset: int) -> Claim | None:
        """Return the claim of a Redis replica, if this server knows the history of the ID in its PSYNC."""
        # Its offset also counts messages, so it may have no later data. That is not worth any of this server's writes.
        can_lead = all(self.update_written_offset() <= branch.offset for branch in own.branches[-1:])
        for branches in (own.branches, *self._served) if self._was_monitored else ():
            for count, branch in enumerate(branches, 1):
                if replid.startswith(branch.id):
                    return Claim(Lineage(branches[:count], offset), can_lead=can_lead)
        return None

    def admit_replica(self, own: Lineage, address: tuple[str, int], claim: Claim | None) -> None:
        """Check a replica that asks for a sync, and raise CommandError if it must keep its data."""
        uptime_s = 0 if self.ahead else (self._context.clock.monotonic_ms - self._started_ms) // 1000
        conflict = None
        if claim:
            own, has_keys = own._replace(offset=self.update_written_offset()), self.count_keys() > 0
            conflict = claim.find_conflict(own, uptime_s=uptime_s, has_keys=has_keys, is_known=not self.has_redis_aof)
        if conflict is None and address in self.ahead:  # It has lost its data, or an operator has given that up.
            self._set_ahead([each for each in self.ahead if each != address])
        elif conflict is Conflict.BEHIND and address not in self.ahead and not self._context.state.is_replica:
            log.warning("%s The replica is %s:%d.", _BEHIND_TEXT, *address)
            self._set_ahead([*self.ahead, address][-REPLICAS_MAX:])
        if conflict:
            raise CommandError(
                "This master has restarted with less data than the replica. To overwrite the replica anyway, "
                "run REPLICAOF NO ONE on the master.",
                conflict,
            )
        if self.ahead:
            raise CommandError(_BEHIND_TEXT, "MASTERDOWN")

    def on_role_assigned(self) -> None:
        self._set_ahead([])

    def _set_ahead(self, replicas: list[tuple[str, int]]) -> None:
        self.ahead = replicas
        self._context.admission.toggle(Admission.BEHIND, CHECK_ANY, self._reject, on=bool(replicas))

    @staticmethod
    def _reject(client: Client, command: Command, args: list[bytes]) -> CommandError | None:
        if command.name == "ping":  # Sentinels take MASTERDOWN as a sign of life.
            return CommandError(_BEHIND_TEXT, Conflict.BEHIND)
        return CommandError(_BEHIND_TEXT, "MASTERDOWN") if uses_data(command) or command.name == "sync" else None
