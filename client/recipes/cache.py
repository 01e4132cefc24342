"""A cache with leases, for cache-aside, read-through and write-through.

An entry is one string key that holds either a value or a lease. A lease is a random token that gives one caller the
right to fill the entry. Anything that replaces or deletes the entry also revokes that right.
"""

import json
import random
import secrets
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Protocol

from ..transport import clock
from .arguments import check_function, check_name, encode_key, to_ms
from .base import OutagePolicy, Recipe, Script, driven
from .effects import Call, Command, Operation, Request, Sleep
from .errors import UnavailableError

_VALUE = b"="
_LEASE = b"?"
_POLL_MIN_S = 0.005
_POLL_MAX_S = 0.2

# Returns the entry. If there is none and a lease is offered, the lease becomes the entry. KEYS[2] is the hash of
# unwritten values of a write-behind cache.
_LOOK_UP = Script("""
local key, lease, lease_ms = unpack(ARGV)
local entry = KEYS[2] and redis.call('HGET', KEYS[2], key) or redis.call('GET', KEYS[1])
if entry or not lease then
    return entry
end
redis.call('SET', KEYS[1], lease, 'PX', lease_ms)
return lease
""")

# Replaces a lease with a value. If the lease was revoked, a loader's value is dropped. A writer also deletes the entry,
# because it cannot tell whether its own write or the entry is newer.
_FILL = Script("""
local lease, entry, ttl_ms, role = unpack(ARGV)
if redis.call('GET', KEYS[1]) == lease then
    redis.call('SET', KEYS[1], entry, 'PX', ttl_ms)
elseif role == 'writer' then
    redis.call('DEL', KEYS[1])
end
return 1
""")

_RELEASE = "if redis.call('GET', KEYS[1]) == ARGV[1] then redis.call('DEL', KEYS[1]) end"


class Serializer(Protocol):
    """Converts values to bytes or text, and back. The `json` and `msgpack` modules are serializers."""

    def dumps(self, value: Any, /) -> bytes | str:
        """Serialize a value."""

    def loads(self, data: bytes, /) -> Any:
        """Deserialize a value."""


class Cache[ClientT](Recipe[ClientT]):
    """A cache that loads a missing value only once, and never stores a load that began before an invalidation.

    Both properties come from leases, as in section 3.2.1 of "Scaling Memcache at Facebook" (Nishtala et al., 2013).

    Args:
        client: A bundled or redis-py client. If it is async, await the methods. Loaders and writers may then be async.
        name: Caches with the same name share their entries. Letters, digits, `_`, `.` and `-` are allowed.
        ttl: The most seconds that a value is cached.
        jitter: Each TTL is shortened by a random fraction of up to this, so that entries do not expire together.
        loader: Makes `get` read through: `loader(key)` returns the value of a key that is not cached.
        writer: Makes `set` write through: `writer(key, value)` stores the value in the database.
        serializer: `json`, `msgpack`, or another object with `dumps` and `loads`.
        lease: The seconds that a loader or writer has to finish. After that, its value is not cached and another caller
            may load the key.
        on_outage: If the server is unavailable, `"open"` bypasses the cache and `"closed"` raises `UnavailableError`.
            If the client is overloaded, both raise `OverloadedError`.
        timeout: The seconds that a server has to answer before it counts as unavailable.

    Raises:
        TypeError: If an argument has the wrong type.
        ValueError: If an argument is out of range.
    """

    def __init__(
        self,
        client: ClientT,
        name: str,
        *,
        ttl: float,
        jitter: float = 0.1,
        loader: Callable[[str], Any] | None = None,
        writer: Callable[[str, Any], object] | None = None,
        serializer: Serializer = json,
        lease: float = 10.0,
        on_outage: OutagePolicy = "closed",
        timeout: float = 1.0,
    ) -> None:
        super().__init__(client, on_outage, timeout)
        if not 0 <= jitter < 1:
            raise ValueError(f"Invalid jitter {jitter!r}: expected at least 0 and less than 1")
        if not (hasattr(serializer, "dumps") and hasattr(serializer, "loads")):
            raise TypeError(f"Invalid serializer {serializer!r}: expected a module such as json or msgpack")
        for role, function in (("loader", loader), ("writer", writer)):
            if function is not None:
                check_function(role, function)
        self._name = check_name(name)
        self._ttl_ms = to_ms("ttl", ttl)
        self._jitter = jitter
        self._loader = loader
        self._writer = writer
        self._serializer = serializer
        self._lease_ms = to_ms("lease", lease)

    @driven
    def get(self, key: str, default: Any = None) -> Operation[Any]:
        """Return a key's value. On a miss, use the cache's loader as `get_or_load` does, or else return `default`.

        Raises:
            UnavailableError: If the server is unavailable and the cache fails closed.
        """
        if self._loader is not None:
            return (yield from self._get_or_load(key, partial(self._loader, key)))
        lookup = self._eval(_LOOK_UP, self._lookup_keys(key), encode_key(key), can_skip=True)
        entry = yield from self._apply_policy(lookup)
        return self._decode(entry) if entry and entry.startswith(_VALUE) else default

    @driven
    def get_or_load(self, key: str, loader: Callable[[], Any]) -> Operation[Any]:
        """Return a key's value. On a miss, call `loader()` and cache its result, even if that is None.

        Concurrent callers in all processes wait for that result. If the loader raises an exception or is cancelled,
        nothing is cached and one of them loads instead. A caller that has waited for twice `lease` treats that as an
        outage.

        Returns:
            The value as the serializer restores it, also on a miss. With JSON, a tuple becomes a list.

        Raises:
            UnavailableError: If the server is unavailable and the cache fails closed.
        """
        check_function("loader", loader)
        return (yield from self._get_or_load(key, loader))

    @driven
    def set(self, key: str, value: Any) -> Operation[bool]:
        """Pass a value to the cache's writer, if it has one, and cache it.

        Loads of the key wait while the writer runs. If it raises an exception, or if writes of the key overlap, the key
        is invalidated.

        Returns:
            False if the server is unavailable and the cache fails open. The writer has then run, but the previous value
                may stay cached until it expires.

        Raises:
            UnavailableError: If the server is unavailable and the cache fails closed. The writer has run only if the
                outage began during the call.
        """
        entry_key, entry, ttl_ms = self._entry_key(key), self._encode(value), self._draw_ttl_ms()
        if self._writer is None:
            return (yield from self._apply_policy(self._send("SET", entry_key, entry, "PX", ttl_ms))) is not None
        lease, release = _new_lease(entry_key)
        yield from self._apply_policy(self._send("SET", entry_key, lease, "PX", self._lease_ms, undo=release))
        cleanup = Request(("DEL", entry_key), entry_key, undo=release)
        yield from self._on_failure(_call(partial(self._writer, key, value)), cleanup)
        fill = self._eval(_FILL, [entry_key], lease, entry, ttl_ms, "writer", undo=release)
        return (yield from self._apply_policy(fill)) is not None

    @driven
    def invalidate(self, key: str) -> Operation[bool]:
        """Remove a key from the cache, and keep the loads in progress from storing it. Change the database first.

        Returns:
            False if the server is unavailable and the cache fails open. The value may stay cached until it expires.

        Raises:
            UnavailableError: If the server is unavailable and the cache fails closed.
        """
        return (yield from self._apply_policy(self._send("DEL", self._entry_key(key)))) is not None

    def _entry_key(self, key: str) -> bytes:
        return f"cache:{self._name}:".encode() + encode_key(key)

    def _lookup_keys(self, key: str) -> list[bytes]:
        return [self._entry_key(key)]

    def _get_or_load(self, key: str, loader: Callable[[], Any]) -> Operation[Any]:
        entry_key = self._entry_key(key)
        lease, release = _new_lease(entry_key)
        entry = yield from self._apply_policy(self._wait_for_value_or_lease(key, lease, release))
        if entry is None:
            entry = yield from self._load(loader)
        elif entry == lease:
            entry = yield from self._on_failure(self._load(loader), Request(release, entry_key, undo=release))
            try:
                yield from self._eval(_FILL, [entry_key], lease, entry, self._draw_ttl_ms(), "loader", undo=release)
            except UnavailableError as error:
                self._warn(error)  # Failing closed would only waste the load.
        return self._decode(entry)

    def _wait_for_value_or_lease(self, key: str, lease: bytes, release: Command) -> Operation[bytes]:
        # This outlasts a lease holder that has crashed, and then its successor.
        wait_s = 2 * self._lease_ms / 1000
        deadline_s = clock.monotonic() + wait_s
        delay_s = _POLL_MIN_S
        keys, args = self._lookup_keys(key), (encode_key(key), lease, self._lease_ms)
        while True:
            entry: bytes = yield from self._eval(_LOOK_UP, keys, *args, undo=release, can_skip=True)
            if entry == lease or entry.startswith(_VALUE):
                return entry
            if (left_s := deadline_s - clock.monotonic()) <= 0:
                raise UnavailableError(f"Other callers did not load {key!r} within {wait_s} s: check the loader")
            yield Sleep(min(left_s, random.uniform(delay_s / 2, delay_s)))
            delay_s = min(2 * delay_s, _POLL_MAX_S)

    def _load(self, loader: Callable[[], Any]) -> Operation[bytes]:
        return self._encode((yield Call(loader)))

    def _apply_policy[T](self, operation: Operation[T]) -> Operation[T | None]:
        """Return an operation's result, or None if the cache fails open in an outage."""
        try:
            return (yield from operation)
        except UnavailableError as error:
            if not self._can_fail_open(error):
                raise
            self._warn(error)
            return None

    def _on_failure[T](self, operation: Operation[T], cleanup: Request) -> Operation[T]:
        """Return an operation's result. If it fails or is cancelled, try to send `cleanup`."""
        try:
            return (yield from operation)
        except GeneratorExit:  # The task is being destroyed, and can do no more I/O.
            raise
        except BaseException:
            with suppress(Exception):
                yield from self._request(cleanup)
            raise

    def _encode(self, value: Any) -> bytes:
        data = self._serializer.dumps(value)
        entry = _VALUE + (data.encode() if isinstance(data, str) else data)
        self._decode(entry)  # An entry that cannot be decoded would fail every reader until it expires.
        return entry

    def _decode(self, entry: bytes) -> Any:
        return self._serializer.loads(entry.removeprefix(_VALUE))

    def _draw_ttl_ms(self) -> int:
        return self._ttl_ms - int(self._ttl_ms * self._jitter * random.random())


def _new_lease(entry_key: bytes) -> tuple[bytes, Command]:
    """Return a unique lease and the command that releases it."""
    lease = _LEASE + secrets.token_hex(16).encode()
    return lease, ("EVAL", _RELEASE, 1, entry_key, lease)


def _call(function: Callable[[], object]) -> Operation[None]:
    yield Call(function)
