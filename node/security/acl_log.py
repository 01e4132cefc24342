"""ACL LOG: what was denied of late, alike events in one entry; and how often (Redis: addACLLogEntry)."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from itertools import islice
from typing import TYPE_CHECKING

from ..dispatch.command import Command
from ..networking.client import CLIENT_SCRIPT, Client
from ..networking.client_info import info_line
from .rules import Reason

if TYPE_CHECKING:
    from ..server import Server

GROUPED_MS = 60_000
"""Alike events are one entry if they are no further apart,"""

GROUPED_ENTRIES = 10
"""and no more entries are between them."""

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
    """One entry; `what` are its reason, context, object and the user's name."""

    what: tuple[Reason, bytes, bytes, bytes]
    number: int
    created_ms: int
    updated_ms: int
    client_info: bytes
    count: int = 1


class AclLog:
    """The entries, the newest first, `acllog-max-len` at most."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._entries: deque[Entry] = deque()
        self._made = 0
        self.counts = dict.fromkeys(_COUNTERS.values(), 0)
        """INFO's counters."""
        server.info.contribute("stats", lambda: {**self.counts})

    def add(self, client: Client, command: Command | None, reason: Reason, about: bytes, user: bytes) -> None:
        """add(client, command, Reason.KEY, key, user's name): one more denial; without a command, of a connection."""
        self.counts[_COUNTERS[reason]] += 1
        in_script = bool(client.flags & CLIENT_SCRIPT)
        context = b"lua" if in_script else b"multi" if client.transaction is not None else b"toplevel"
        caller = self._server.dispatcher.caller if in_script else None
        what = reason, context, about, user
        now_ms, info = self._server.clock.now_ms, _info_of(caller or client, command)
        for entry in islice(self._entries, GROUPED_ENTRIES):
            if entry.what == what and abs(now_ms - entry.updated_ms) <= GROUPED_MS:
                self._entries.remove(entry)
                entry.count, entry.updated_ms, entry.client_info = entry.count + 1, now_ms, info
                self._entries.appendleft(entry)
                return
        self._entries.appendleft(Entry(what, self._made, now_ms, now_ms, info))
        self._made += 1
        while len(self._entries) > self._server.config.acllog_max_len:
            self._entries.pop()

    def newest(self, count: int) -> list[Entry]:
        """newest(10) -> so many entries at most. O(count)."""
        return [*islice(self._entries, count)]

    def clear(self) -> None:
        """clear(): ACL LOG RESET; INFO goes on counting."""
        self._entries.clear()


def _info_of(client: Client, command: Command | None) -> bytes:
    """The client's line, as if it ran that command: it was denied before it began."""
    running = client.command
    client.command = running or command
    try:
        return info_line(client)
    finally:
        client.command = running
