"""Generate bus messages that are well-formed and authentic, but make no sense."""

from dataclasses import replace
from random import Random
from typing import Any

import msgpack
from pyredis_cluster.gossip.core import ClusterCore
from pyredis_cluster.gossip.model import slot_set
from pyredis_cluster.gossip.model.member import COUNTER_MAX, NodeRecord
from pyredis_cluster.gossip.model.messages import _RUMOR_FIELDS, BODIES, Kind, Message, Rumor, RumorKind, rumor_size
from pyredis_cluster.gossip.model.position import CopyStatus, Position, shard_tag
from pyredis_cluster.gossip.model.sync_set import SyncSet
from pyredis_cluster.gossip.ownership.voting import slots_digest

EXTREMES = (0, 1, 2, 16383, 16384, 65536, 2**31, COUNTER_MAX - 1, COUNTER_MAX, 2**63, 2**64 - 1)
TEXTS = ("", "127.0.0.1", "::1", "localhost", "a b", "a,b", "a\nb", "\0", "\x85", "..", "x" * 255, "\U0001f600" * 200)
CONTENT_MAX_BYTES = 1240


class Forger:
    """Distorts messages with values from a core's state, so that they pass the first checks of their handlers."""

    def __init__(self, rng: Random, core: ClusterCore) -> None:
        self._rng = rng
        self._core = core

    def distort(self, message: Message) -> Message:
        """Return a message with the same sender and sequence number."""
        rng = self._rng
        kind, body = message.kind, message.body
        if rng.random() < 0.6:
            kind = rng.choice([*Kind])
            body = tuple(map(self._value, BODIES[kind]))
        elif body:
            at = rng.randrange(len(body))
            body = (*body[:at], self._value(type(body[at])), *body[at + 1 :])
        rumors = tuple(self._rumor() for _ in range(rng.randrange(3)))
        if len(msgpack.packb(body)) + sum(map(rumor_size, rumors)) > CONTENT_MAX_BYTES:
            return message
        shard = shard_tag(self._known().shard_id)
        copy = CopyStatus(shard, self._int(), self._int(), self._int(), rng.getrandbits(6))
        epoch = self._int() if rng.random() < 0.1 else message.epoch
        copy_or_none = rng.choice((message.copy, copy, None))
        return replace(message, kind=kind, epoch=epoch, copy=copy_or_none, body=body, rumors=rumors)

    def _known(self) -> NodeRecord:
        return self._rng.choice([*self._core.nodes.values()]).record

    def _id(self) -> str:
        known = self._known()
        return self._rng.choice((*[known.id] * 8, known.shard_id, "e" * 40))

    def _int(self) -> int:
        rng, core, known = self._rng, self._core, self._known()
        counter = rng.choice((core.current_epoch, known.config_epoch, known.version, core.durability.mode_epoch))
        digest = rng.choice((slots_digest(known.slots), core.durability.membership_digest(), known.boot))
        return rng.choice((counter, counter + 1, counter + 2, rng.randrange(3), digest, rng.choice(EXTREMES)))

    def _value(self, kind: type) -> Any:
        rng = self._rng
        if kind is int:
            return self._int()
        if kind is not bytes:
            return rng.choice(TEXTS if kind is str else (False, True))
        if rng.random() < 0.7:
            return bytes.fromhex(self._id())
        noise = rng.randbytes(rng.choice((0, 1, 19, 512, 1200)))
        return rng.choice((self._record().packed, self._sync_set(), noise, rng.choice(TEXTS).encode()))

    def _record(self) -> NodeRecord:
        rng, known = self._rng, self._known()
        changes: dict[str, Any] = {
            "id": self._id(),
            "shard_id": self._id(),
            "primary_id": rng.choice(("", self._id())),
            "slots": rng.choice((0, slot_set.ALL_SLOTS, self._known().slots, rng.getrandbits(rng.choice((9, 1700))))),
            "flags": rng.getrandbits(6),
            "config_epoch": self._int(),
            "final_position": Position(self._int(), self._int(), self._int()),
            rng.choice(("version", "promotion_epoch", "priority", "boot", "tls_port")): self._int(),
            rng.choice(("ip", "hostname", "human_nodename", "zone")): rng.choice(TEXTS),
        }
        return replace(
            known, **{"version": known.version + 1, **dict(rng.sample([*changes.items()], rng.randrange(4)))}
        )

    def _sync_set(self) -> bytes:
        members = tuple((self._id(), self._int()) for _ in range(self._rng.choice((1, 2, 3, 12))))
        mode_epoch = self._rng.choice((self._core.durability.mode_epoch, self._int()))
        return SyncSet(self._known().shard_id, mode_epoch, self._int(), self._int(), members).pack()

    def _rumor(self) -> Rumor:
        kind, record = self._rng.choice([*RumorKind, *[RumorKind.RECORD] * 5]), self._record()
        raw = bytes.fromhex(record.id)
        steps = msgpack.packb([(max(0, record.version - 1), b"")])
        plausible = {
            RumorKind.RECORD: (record.packed,),
            RumorKind.SYNC_SET: (self._sync_set(),),
            RumorKind.FAIL: (raw, max(0, record.version - 1)),
            RumorKind.DELTA: (raw, record.packed, record.digests[0], steps),
            RumorKind.MOVED: (raw, record.ip.encode(), self._rng.choice((b"127.0.0.2", b"::1%a b"))),
        }
        if kind in plausible and self._rng.random() < 0.9:
            return int(kind), *plausible[kind]
        return int(kind), *map(self._value, _RUMOR_FIELDS[kind])
