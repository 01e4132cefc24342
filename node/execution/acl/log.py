"""ACL LOG and the denial counters in INFO (Redis: addACLLogEntry)."""

from collections import deque
from dataclasses import dataclass
from itertools import islice

from ...config.config import Config
from ...host.clock import Clock, Instant
from ..client import CLIENT_SCRIPT, Client
from ..client_info import info_line
from ..command import Command
from ..interfaces import Reason

GROUPING_WINDOW_MS = 60_000
"""Identical denials share an entry if they are at most this far apart."""

GROUPING_SEARCH_ENTRIES = 10
"""The number of recent entries that are searched for an identical denial."""

NAME_MAX_BYTES = 4096
"""Longer names are truncated, so that denied requests cannot fill `maxmemory`."""

_COUNTERS = {
    Reason.AUTH: "acl_access_denied_auth",
    Reason.COMMAND: "acl_access_denied_cmd",
    Reason.KEY: "acl_access_denied_key",
    Reason.CHANNEL: "acl_access_denied_channel",
    Reason.TLS_CERT: "acl_access_denied_tls_cert",
    Reason.DATABASE: "acl_access_denied_db",
}


@dataclass(slots=True)
class Entry:
    """A log entry. `what` is (reason, context, object, username)."""

    what: tuple[Reason, bytes, bytes, bytes]
    number: int
    created_unix_ms: int
    updated: Instant
    client_info: bytes
    count: int = 1


class AclLog:
    """The most recent denials, newest first, limited to `acllog-max-len`."""

    def __init__(self, config: Config, clock: Clock) -> None:
        self._config = config
        self._clock = clock
        self._entries: deque[Entry] = deque()
        self._next_id = 0
        self.counts = dict.fromkeys(_COUNTERS.values(), 0)
        """The denial counters for INFO."""

    def add(self, client: Client, command: Command | None, reason: Reason, about: bytes, user: bytes) -> None:
        """Record that `user` was denied access to `about`. `command` is None for a denial at connection time."""
        self.counts[_COUNTERS[reason]] += 1
        in_script = bool(client.flags & CLIENT_SCRIPT)
        context = b"lua" if in_script else b"multi" if client.transaction is not None else b"toplevel"
        context = context if client.called_from is None else b"module"
        what = reason, context, about[:NAME_MAX_BYTES], user[:NAME_MAX_BYTES]
        now, info = self._clock.instant(), _client_info(client.origin, command)
        for entry in islice(self._entries, GROUPING_SEARCH_ENTRIES):
            if entry.what == what and now.monotonic_ms - entry.updated.monotonic_ms <= GROUPING_WINDOW_MS:
                self._entries.remove(entry)
                entry.count, entry.updated, entry.client_info = entry.count + 1, now, info
                self._entries.appendleft(entry)
                return
        self._entries.appendleft(Entry(what, self._next_id, now.unix_ms, now, info))
        self._next_id += 1
        while len(self._entries) > self._config.acllog_max_len:
            self._entries.pop()

    def newest(self, count: int) -> list[Entry]:
        """Return up to `count` entries, newest first. O(count)."""
        return [*islice(self._entries, count)]

    def clear(self) -> None:
        """Remove all entries (ACL LOG RESET). The INFO counters are kept."""
        self._entries.clear()


def _client_info(client: Client, command: Command | None) -> bytes:
    """Return the CLIENT INFO line as if the client were running `command`, which was denied before it started."""
    running = client.command
    client.command = running or command
    try:
        return info_line(client)
    finally:
        client.command = running
