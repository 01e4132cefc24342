"""Idempotent producers: XADD's IDMP and IDMPAUTO options, XCFGSET and XIDMPRECORD (Redis 8.6: t_stream.c).

An entry is propagated as an XADD without IDMP, followed by an optional XIDMPRECORD for receivers that support it.
"""

from collections.abc import Callable, Sequence
from struct import pack
from typing import Final

import xxhash

from ...execution.client import CLIENT_TRUSTED, Client
from ...execution.command import command, key
from ...protocol.arguments.numbers import parse_integer
from ...protocol.arguments.options import Options, repeated
from ...protocol.errors import CommandError, NoSuchKeyError
from ...protocol.reply import OK
from ...storage.journal.optional import wrap_optional
from ...storage.types.stream import operations as streams
from ...storage.types.stream.block import UINT64_MAX
from ...storage.types.stream.format import configuration_entry
from ...storage.types.stream.idempotency import DURATION_MAX_SECONDS, ENTRIES_MAX, Producers
from ...storage.types.stream.ids import format_id, parse_id
from ...storage.types.stream.value import Stream
from ._lookup import mark_metadata_modified

_ARGUMENT_COUNTS: Final = {b"IDMPAUTO": 1, b"IDMP": 2}


def idempotence_end(args: Sequence[bytes], at: int) -> int:
    """Return the position after an IDMP or IDMPAUTO option at `at`, or `at` if there is none."""
    after = at + 1 + _ARGUMENT_COUNTS.get(args[at].upper(), len(args))
    return after if after <= len(args) else at


def _rotate_left(value: int) -> int:
    return (value << 1 | value >> 63) & UINT64_MAX


def content_id(entry: Sequence[bytes]) -> bytes:
    """Hash an entry's field-value pairs to 16 bytes, regardless of their order (Redis: createIdempotencyHash)."""
    sum_low = sum_high = xor_low = xor_high = 0
    for field, value in zip(entry[::2], entry[1::2], strict=True):
        digest = xxhash.xxh3_128_intdigest(b"%b%b%b" % (field, pack("<q", len(field)), value))
        low, high = digest & UINT64_MAX, digest >> 64
        sum_low, sum_high = sum_low + low, sum_high + high
        xor_low, xor_high = xor_low ^ low, xor_high ^ high
    return pack("<QQ", sum_low & UINT64_MAX ^ _rotate_left(xor_high), sum_high & UINT64_MAX ^ _rotate_left(xor_low))


class Idempotence:
    """A parsed `IDMP producer id` or `IDMPAUTO producer` option."""

    __slots__ = ("id", "producer")

    def __init__(self, args: Sequence[bytes]) -> None:
        word = args[0].decode().upper()
        self.producer = args[1]
        self.id = args[2] if len(args) > 2 else b""
        if not self.producer:
            raise CommandError(f"syntax error, {word} requires a non-empty producer ID")
        if not args[-1]:
            raise CommandError(f"syntax error, {word} requires a non-empty idempotent ID")

    def find_duplicate(self, stream: Stream | None, entry: Sequence[bytes], now_ms: int) -> int | None:
        """Return the stream ID under which the message was added before, if any. IDMPAUTO derives its `id` here."""
        self.id = self.id or content_id(entry)
        if stream is None or stream.producers is None:
            return None
        known = stream.producers.find(self.producer, self.id, now_ms)
        stream.producers.duplicates += known is not None
        return known


def ensure_producers(client: Client, stream: Stream) -> Producers:
    """Return a stream's producer table, creating it if necessary."""
    if stream.producers is None:
        config = client.config
        stream.producers = Producers(config.stream_idmp_duration, config.stream_idmp_maxsize)
    return stream.producers


def record(
    client: Client, name: bytes, stream: Stream, producer: bytes, idempotent_id: bytes, entry_id: int
) -> list[list[bytes]]:
    """Remember an entry's idempotent ID, and return the journal entries for that."""
    producers = ensure_producers(client, stream)
    entries = [] if producers.added else [configuration_entry(name, producers)]
    producers.record(producer, idempotent_id, entry_id, client.clock.unix_ms)
    return [*entries, wrap_optional(name, b"XIDMPRECORD", name, producer, idempotent_id, format_id(entry_id))]


def _range_parser(name: str, high: int, unit: str) -> Callable[[bytes], int]:
    def parse(arg: bytes) -> int:
        value = parse_integer(arg)
        if not 1 <= value <= high:
            raise CommandError(f"{name} must be between 1 and {high} {unit}")
        return value

    return parse


class _Configuration(Options):
    durations: Sequence[int] = repeated(
        "IDMP-DURATION", _range_parser("IDMP-DURATION", DURATION_MAX_SECONDS, "seconds")
    )
    sizes: Sequence[int] = repeated("IDMP-MAXSIZE", _range_parser("IDMP-MAXSIZE", ENTRIES_MAX, "entries"))


@command("xcfgset", arity=-2, flags="write fast", keys=key("RW update"), since="8.6.0", group="stream", event="")
def xcfgset(client: Client, args: list[bytes]) -> bytes:
    """XCFGSET key [IDMP-DURATION idmp-duration] [IDMP-MAXSIZE idmp-maxsize] -> OK

    Sets the IDMP configuration parameters for a stream.
    Complexity: O(1)
    """
    stream = streams.lookup_write(client.db, args[1])
    if stream is None:
        raise NoSuchKeyError
    options = _Configuration.parse(args, 2)
    for name, given in (("IDMP-DURATION", options.durations), ("IDMP-MAXSIZE", options.sizes)):
        if len(given) > 1:
            raise CommandError(f"{name} specified multiple times")
    if not options.durations and not options.sizes:
        raise CommandError("At least one parameter must be specified")
    is_new = stream.producers is None
    producers = ensure_producers(client, stream)
    duration_seconds = options.durations[0] if options.durations else producers.duration_seconds
    if producers.configure(duration_seconds, options.sizes[0] if options.sizes else producers.entries_max) or is_new:
        mark_metadata_modified(client, args[1], b"")
        client.propagate_as(configuration_entry(args[1], producers))
    return OK


@command(
    "xidmprecord",
    arity=5,
    flags="write denyoom fast",
    keys=key("RW update"),
    since="8.6.2",
    group="stream",
    event="",
)
def xidmprecord(client: Client, args: list[bytes]) -> bytes:
    """XIDMPRECORD key producer-id idempotent-id stream-id -> OK

    An internal command for setting IDMP metadata on an existing stream message.
    Complexity: O(1)
    """
    name, producer, idempotent_id = args[1:4]
    entry_id = parse_id(args[4])
    if not producer:
        raise CommandError("producer ID must be non-empty")
    if not idempotent_id:
        raise CommandError("idempotent ID must be non-empty")
    stream = streams.lookup_write(client.db, name)
    if stream is None:
        raise NoSuchKeyError
    # A replicated record may refer to an entry that has since been deleted.
    if not client.flags & CLIENT_TRUSTED and stream.get(entry_id) is None:
        raise CommandError("No such message in stream")
    known = ensure_producers(client, stream).find(producer, idempotent_id, client.clock.unix_ms)
    # An ID that has expired on the primary may still be known here, if this node's clock is behind.
    if known not in (None, entry_id) and not client.flags & CLIENT_TRUSTED:
        raise CommandError("IID already exists for this producer with a different stream ID")
    if known != entry_id:
        client.propagate_as(*record(client, name, stream, producer, idempotent_id, entry_id))
        mark_metadata_modified(client, name, b"")
    return OK
