"""Write a snapshot's keys to one primary, so that each key appears with its complete value or not at all."""

import itertools
import secrets
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any

from pyredis_cluster.client.protocol.errors import ResponseError
from pyredis_cluster.client.protocol.resp import to_args
from pyredis_cluster.gossip.model.slots import SlotTags
from pyredis_cluster.node.persistence.rdb.batch import batch_command
from pyredis_cluster.node.persistence.rdb.reader import Entry
from pyredis_cluster.node.storage.journal.optional import unwrap_optional
from pyredis_cluster.node.storage.keyspace.slots import key_slot
from pyredis_cluster.node.storage.types.hash.value import Hash
from pyredis_cluster.node.storage.types.packed import has_field_ttls, kind_of, unpacked
from pyredis_cluster.node.storage.types.rewrite import rewrite_elements

from ..admin.connections import PIPELINE_COMMANDS_MAX, AdminConnection, command_text
from ..admin.topology import Member
from ..errors import NodeRefused, NodeUnreachable, OperatorError
from .records import KeyGroup

CALL_TIMEOUT_MS = 60_000.0
REPLICATION_TIMEOUT_MS = 50_000
STAGING_TTL_MS = 6 * 3_600_000
"""How long the staging key of an interrupted run stays. No value may take longer to load."""

_PLACEHOLDER_FIELD = secrets.token_hex(16).encode()
"""Keeps a staging key in existence while all of its other fields have expired."""
_TOPOLOGY_ERRORS = ("MOVED", "ASK", "READONLY", "TRYAGAIN", "UNBLOCKED", "ERR WAIT cannot be used with replica")
_TAG_PREFIX = b"restoring-"
_SLOT_TAGS = SlotTags(_TAG_PREFIX)


class KeyWriter:
    """Sends keys to one primary, which stores them while the caller prepares the next ones.

    Args:
        replace: Whether to overwrite existing keys. Otherwise the first such key raises OperatorError.

    Attributes:
        expired_keys: How many keys have been left out, because they had expired by the node's clock.
    """

    def __init__(self, primary: Member, connection: AdminConnection, *, replace: bool) -> None:
        self.expired_keys = 0
        self._connection = connection
        self._clock_offset_s = _read_time_s(primary, connection) - time.monotonic()
        self._replace = replace
        self._selected = 0
        self._unanswered: list[list[bytes]] = []
        self._staging_key: bytes | None = None
        """The temporary key in which a large value is being built."""
        if "keyspace_listeners" in primary.info:  # The snapshot has their effects already.
            self._call("CLIENT", "NO-LISTENERS", "ON")
        # Redis and standalone nodes take no batches, and the user may lack the permission.
        self._takes_batches = not isinstance(
            connection.pipeline([batch_command(b"")], CALL_TIMEOUT_MS)[0], ResponseError
        )

    def send(self, group: KeyGroup) -> None:
        """Send keys, or the next part of a large value. Raise OperatorError if any command so far has failed."""
        if group.database != self._selected:
            # Not pipelined: if SELECT failed, the commands after it would run in the previous database.
            self._call("SELECT", group.database)
            self._selected = group.database
        live = group.entries
        if self._staging_key is None:  # Writing an expired value would delete the key that has its name by now.
            now_ms = 1000 * (time.monotonic() + self._clock_offset_s)
            live = [entry for entry in live if not _has_expired(entry, now_ms, is_whole=group.is_whole)]
            self.expired_keys += (len(group.entries) - len(live)) * group.is_last
        for is_split, entries in itertools.groupby(live, group.is_split):
            if is_split:
                for entry in entries:
                    self._send_part(entry, is_last=group.is_last)
            else:
                whole = group._replace(entries=[*entries])
                self._pipeline(whole.to_commands(in_batches=self._takes_batches, replace=self._replace))

    def wait(self) -> None:
        """Wait for the outstanding replies, and raise OperatorError if a command has failed."""
        commands, self._unanswered = self._unanswered, []
        self._check_replies(commands, self._connection.finish(CALL_TIMEOUT_MS) if commands else [])

    def _check_replies(self, commands: list[list[bytes]], replies: Sequence[object]) -> None:
        for command, reply in zip(commands, replies, strict=True):
            if (command[0], reply) == (b"SET", None) or (isinstance(reply, ResponseError) and reply.code == "BUSYKEY"):
                raise self._describe_existing_key()
            if isinstance(reply, ResponseError) and reply.message.startswith(_TOPOLOGY_ERRORS):
                raise OperatorError(
                    f"{self._connection.address} no longer serves some keys, as after a failover or a slot migration. "
                    "Only some keys have been loaded. Wait until `check` passes, and then repeat the command with "
                    f"--replace. The node answered: {reply.message}"
                )
            if isinstance(reply, ResponseError):
                raise NodeRefused(self._connection.address, command_text(command[:2]), reply.message)

    def wait_for_replicas(self, count: int) -> None:
        """Raise OperatorError unless `count` replicas confirm the keys, as they cannot if the primary is cut off."""
        if count and self._call("WAIT", count, REPLICATION_TIMEOUT_MS) < count:
            raise OperatorError(
                f"a replica of {self._connection.address} has not confirmed the keys, so a failover could lose them. "
                "Run `check`, and then repeat the command with --replace."
            )

    def _call(self, *args: str | bytes | int) -> Any:
        self.wait()
        commands = [to_args(args)]
        replies = self._connection.pipeline(commands, CALL_TIMEOUT_MS)
        self._check_replies(commands, replies)
        return replies[0]

    def _pipeline(self, commands: Iterator[list[bytes]]) -> None:
        while pipeline := [*itertools.islice(commands, PIPELINE_COMMANDS_MAX)]:
            self.wait()
            self._connection.begin(pipeline)
            self._unanswered = pipeline

    def _send_part(self, entry: Entry, *, is_last: bool) -> None:
        # Under the key's own name, clients would see a part of the value, and an interruption would leave that part.
        _, key, value, _ = entry
        staging_key = self._staging_key or _name_staging_key(key)
        commands = map(unwrap_optional, rewrite_elements(staging_key, value, None))
        try:
            if self._staging_key is None:
                first = [b"HSET", staging_key, _PLACEHOLDER_FIELD, b""] if kind_of(value) is Hash else next(commands)
                self._pipeline(iter([first, [b"PEXPIRE", staging_key, b"%d" % STAGING_TTL_MS]]))
            self._pipeline(commands)
            if is_last:
                self._publish(staging_key, entry)
        except NodeUnreachable:
            raise  # Commands may still be running, and would create the key again without its TTL.
        except OperatorError:
            with suppress(OperatorError):
                self._call("UNLINK", staging_key)
            raise
        self._staging_key = None if is_last else staging_key

    def _publish(self, staging_key: bytes, entry: Entry) -> None:
        """Give a complete value its key and its TTL."""
        _, key, value, expiry_ms = entry
        lost = OperatorError(f"{self._connection.address} has lost a part of {key[:100]!r} to a flush or eviction")
        # 1. The staging key is flushed or evicted. 2. The next part creates it again, without the earlier parts or TTL.
        if self._call("PTTL", staging_key) in (-1, -2):
            raise lost
        commands = [[b"PERSIST", staging_key]]
        if kind_of(value) is Hash:
            commands.append([b"HDEL", staging_key, _PLACEHOLDER_FIELD])
        if expiry_ms is not None:
            commands.append([b"PEXPIREAT", staging_key, b"%d" % expiry_ms])
        # In a transaction, a key that PERSIST finds and RENAME does not can only have been deleted by its own TTLs.
        existed, *_, renamed = self._transact(
            [*commands, [b"RENAME" if self._replace else b"RENAMENX", staging_key, key]]
        )
        if not existed:
            raise lost
        if renamed == 0:
            raise self._describe_existing_key()
        if isinstance(renamed, ResponseError):
            if renamed.message != "ERR no such key":
                raise NodeRefused(self._connection.address, "RENAME", renamed.message)
            self.expired_keys += 1

    def _transact(self, commands: list[list[bytes]]) -> list[object]:
        """Run commands in a transaction and return their replies. Raise NodeRefused if it is rejected."""
        self._call("MULTI")  # Not pipelined: if it failed, the commands would run one by one.
        commands = [*commands, [b"EXEC"]]
        replies = self._connection.pipeline(commands, CALL_TIMEOUT_MS)
        self._check_replies(commands, replies)
        return [*replies[-1]]

    def _describe_existing_key(self) -> OperatorError:
        return OperatorError(
            f"a key to be loaded has appeared on {self._connection.address}: a client is writing, or two files have "
            "that key. The key was kept, and only some keys have been loaded. "
            "Stop the clients, and use --replace to overwrite existing keys."
        )


def _read_time_s(primary: Member, connection: AdminConnection) -> float:
    """Return the node's Unix time, or an earlier one. Our own clock may be ahead, and would drop live keys."""
    [reply] = connection.pipeline([("TIME",)], CALL_TIMEOUT_MS)
    if isinstance(reply, ResponseError):  # The user may lack the permission.
        return int(primary.info.get("server_time_usec", 0)) / 1e6
    return int(reply[0]) + int(reply[1]) / 1e6


def _has_expired(entry: Entry, now_ms: float, *, is_whole: bool) -> bool:
    """Return whether a key's TTL has passed, or those of all its fields. A part of a hash does not show the latter."""
    _, _, value, expiry_ms = entry
    if expiry_ms is not None and expiry_ms <= now_ms:
        return True
    if not (is_whole and has_field_ttls(value)):
        return False
    value = unpacked(value)
    return all(0 <= value.expiry_ms(field) <= now_ms for field in value.fields)


def _name_staging_key(key: bytes) -> bytes:
    """Return an unused name in the same slot. It starts with the key, so that it matches the same ACL patterns."""
    # It must match no others. After a colon, `tenant:1` would match `tenant:1:*`, and a bare tag might match `*{7}*`.
    slot, prefix = key_slot(key), b"%b\0%b" % (key, secrets.token_hex(4).encode())
    others = (b"%b%d" % (_TAG_PREFIX, number) for number in itertools.count())  # If the key has a brace, but no tag.
    names = (b"%b{%b}" % (prefix, tag) for tag in itertools.chain([_SLOT_TAGS[slot]], others))
    return next(name for name in names if key_slot(name) == slot)
