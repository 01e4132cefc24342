"""Fingerprints of a node's keys, for comparing primaries, replicas and reloaded AOFs."""

import json
from fnmatch import fnmatchcase
from typing import Any

from pyredis_cluster.gossip.model.slots import SLOT_COUNT

from ..admin.connections import AdminConnection

TIMEOUT_MS = 30_000.0
_DIGEST_LENGTH = 12
_KEYS_MAX = 1 << 30
# Redis does not replicate when a consumer was last seen, and the tree's shape depends on how it was built.
_LOCAL_STREAM_FIELDS = frozenset({"seen-time", "active-time", "radix-tree-keys", "radix-tree-nodes", "entries"})


def fingerprint_keys(connection: AdminConnection, pattern: str) -> dict[str, str]:
    """Return the type, digest and expiry time of each matching key, plus the metadata of streams."""
    connection.pipeline([("READONLY",)])  # A standalone server rejects it.
    keys = _list_keys(connection, pattern)
    commands = [each for key in keys for each in (("TYPE", key), ("DEBUG", "DIGEST-VALUE", key), ("PEXPIRETIME", key))]
    replies = iter(connection.pipeline(commands, TIMEOUT_MS))
    fingerprints = {}
    for key, kind, digest, expiry_ms in zip(keys, replies, replies, replies, strict=True):
        text = f"{_to_comparable(kind)} {_to_comparable(digest[0][:_DIGEST_LENGTH])}"
        if expiry_ms != -1:
            text += f" expires {expiry_ms}"
        if kind == b"stream":
            (info,) = connection.pipeline([("XINFO", "STREAM", key, "FULL", "COUNT", 0)], TIMEOUT_MS)
            text += " " + json.dumps(_stream_metadata(info), separators=(",", ":"))
        fingerprints[key.decode()] = text
    return fingerprints


def _list_keys(connection: AdminConnection, pattern: str) -> list[bytes]:
    """Like KEYS, but include the keys of other shards' slots, which a replica hides."""
    size, info, keys = connection.pipeline([("DBSIZE",), ("INFO", "keyspace"), ("KEYS", pattern)], TIMEOUT_MS)
    hides_keys = b"db0:" in info and b"db0:keys=%d," % size not in info
    if not hides_keys or b"cluster_enabled:1" not in connection.call("INFO", "cluster"):
        return list(keys)
    by_slot = connection.pipeline(
        [("CLUSTER", "GETKEYSINSLOT", slot, _KEYS_MAX) for slot in range(SLOT_COUNT)], TIMEOUT_MS
    )
    return [key for found in by_slot for key in found if fnmatchcase(key.decode(), pattern)]


def _stream_metadata(reply: Any) -> Any:
    if not isinstance(reply, list):
        return _to_comparable(reply)
    return {
        name: [_stream_metadata(each) for each in value] if name in ("groups", "consumers") else _to_comparable(value)
        for name, value in zip(_to_comparable(reply[::2]), reply[1::2], strict=True)
        if name not in _LOCAL_STREAM_FIELDS
    }


def _to_comparable(reply: Any) -> Any:
    if isinstance(reply, list):
        return [_to_comparable(each) for each in reply]
    if isinstance(reply, bytes):
        return reply.decode(errors="replace")
    return str(reply) if isinstance(reply, Exception) else reply
