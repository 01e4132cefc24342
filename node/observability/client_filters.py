"""The filters of CLIENT LIST and CLIENT KILL, Redis's and those that Valkey 9 added (networking.c).

Law: a client is chosen if it passes every filter that was given; of a filter given twice the last counts.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import TypeVar

from ..arguments.numbers import INT64_MAX, integer_or_none, parse_integer, parse_integer_between
from ..arguments.options import Options, option
from ..errors import CommandError, SyntaxError_, as_text
from ..networking.client import Client
from ..networking.client_info import (
    age_seconds,
    client_type,
    flag_letters,
    host_of,
    idle_seconds,
    local_address,
    parse_client_type,
)

T = TypeVar("T")

Test = Callable[[Client, Client], bool]
"""(caller, other) -> whether the other passes."""

FLAG_LETTERS = frozenset("OSMPxbtRBdcuAUreTN")


def _same(read: Callable[[Client], T], parse: Callable[[bytes], T], negate: bool = False) -> Callable[[bytes], Test]:
    """What makes a test of an option's argument: that a client's attribute is that, or with `negate` isn't."""

    def test(text: bytes) -> Test:
        wanted = parse(text)
        return lambda _, other: (read(other) == wanted) is not negate

    return test


def _ids(args: list[bytes], first: int) -> int:
    """ID takes one argument, and what integers follow."""
    stop = first + 1
    while stop < len(args) and integer_or_none(args[stop]) is not None:
        stop += 1
    return stop - first


def _one_of(*texts: bytes, negate: bool = False, message: str = "client-id should be greater than 0") -> Test:
    wanted = frozenset(parse_integer_between(text, 1, INT64_MAX, message) for text in texts)
    return lambda _, other: (other.id in wanted) is not negate


def _at_least(read: Callable[[Client], int], name: str) -> Callable[[bytes], Test]:
    def test(text: bytes) -> Test:
        seconds = parse_integer(text, f"{name} is not an integer or out of range")
        if seconds < 1:
            raise CommandError(f"{name} should be greater than 0")
        return lambda _, other: read(other) >= seconds

    return test


def _flagged(letters: bytes, negate: bool = False) -> Test:
    wanted = frozenset(as_text(letters))
    if not wanted <= FLAG_LETTERS:
        place = "NOT-FLAGS" if negate else "provided"
        raise CommandError(f"Unknown flags found in the {place} filter: {as_text(letters)}")
    return lambda _, other: wanted.issubset(flag_letters(other)) is not negate


@dataclass(frozen=True, slots=True)
class _OfUser:
    """A `Test` whose argument has to be a user that there is."""

    name: bytes
    negate: bool = False

    def __call__(self, caller: Client, other: Client) -> bool:
        return (other.user.name == self.name) is not self.negate

    def check(self, caller: Client) -> None:
        if caller.server.users.get(self.name) is None:
            raise CommandError(f"No such user '{as_text(self.name)}'")


def _database(text: bytes) -> int:
    return parse_integer(text, "DB is not an integer or out of range")


def _everybody(caller: Client, other: Client) -> bool:
    return True


def _all_but_me(caller: Client, other: Client) -> bool:
    return other is not caller


def _skip_me(word: bytes) -> Test:
    if word.lower() not in (b"yes", b"no"):
        raise SyntaxError_
    return _all_but_me if word.lower() == b"yes" else _everybody


def visible_clients(caller: Client) -> list[Client]:
    """Return the clients that the caller can list or kill. A gateway client sees only that gateway's clients."""
    return [other for other in caller.server.clients.values() if caller.frontend is None or other.frontend is not None]


class ClientFilters(Options):
    """CLIENT LIST's; each attribute is a test or None."""

    id: Test | None = option("ID", partial(_one_of, message="Invalid client ID"), None, takes=_ids)
    not_id: Test | None = option("NOT-ID", partial(_one_of, negate=True), None, takes=_ids)
    type: Test | None = option("TYPE", _same(client_type, parse_client_type), None)
    not_type: Test | None = option("NOT-TYPE", _same(client_type, parse_client_type, negate=True), None)
    address: Test | None = option("ADDR", _same(lambda other: other.peer, bytes), None)
    not_address: Test | None = option("NOT-ADDR", _same(lambda other: other.peer, bytes, negate=True), None)
    local: Test | None = option("LADDR", _same(local_address, bytes), None)
    not_local: Test | None = option("NOT-LADDR", _same(local_address, bytes, negate=True), None)
    host: Test | None = option("IP", _same(host_of, bytes), None)
    not_host: Test | None = option("NOT-IP", _same(host_of, bytes, negate=True), None)
    user: Test | None = option("USER", _OfUser, None)
    not_user: Test | None = option("NOT-USER", partial(_OfUser, negate=True), None)
    name: Test | None = option("NAME", _same(lambda other: other.name, bytes), None)
    not_name: Test | None = option("NOT-NAME", _same(lambda other: other.name, bytes, negate=True), None)
    library: Test | None = option("LIB-NAME", _same(lambda other: other.lib_name, bytes), None)
    not_library: Test | None = option("NOT-LIB-NAME", _same(lambda other: other.lib_name, bytes, negate=True), None)
    version: Test | None = option("LIB-VER", _same(lambda other: other.lib_version, bytes), None)
    not_version: Test | None = option("NOT-LIB-VER", _same(lambda other: other.lib_version, bytes, negate=True), None)
    database: Test | None = option("DB", _same(lambda other: other.db.index, _database), None)
    not_database: Test | None = option("NOT-DB", _same(lambda other: other.db.index, _database, negate=True), None)
    flags: Test | None = option("FLAGS", _flagged, None)
    not_flags: Test | None = option("NOT-FLAGS", partial(_flagged, negate=True), None)
    age: Test | None = option("MAXAGE", _at_least(age_seconds, "maxage"), None)
    idle: Test | None = option("IDLE", _at_least(idle_seconds, "idle"), None)
    skip_me: Test = option("SKIPME", _skip_me, _everybody)

    def chosen(self, caller: Client) -> list[Client]:
        """chosen(caller) -> the connected clients that pass, in the order in which they came. O(n)."""
        given = {"skip_me": self.skip_me, **vars(self)}
        for test in given.values():
            if isinstance(test, _OfUser):
                test.check(caller)
        clients = visible_clients(caller)
        return [other for other in clients if all(test(caller, other) for test in given.values())]


class KillFilters(ClientFilters):
    """CLIENT KILL's, which spares the caller unless told otherwise."""

    id: Test | None = option("ID", _one_of, None, takes=_ids)
    skip_me: Test = option("SKIPME", _skip_me, _all_but_me)
