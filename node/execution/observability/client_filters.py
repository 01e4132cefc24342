"""The filters of CLIENT LIST and CLIENT KILL, including those added in Valkey 9 (Redis: networking.c).

A client must match every filter. If a filter is repeated, the last one applies.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from ...protocol.arguments.numbers import INT64_MAX, integer_or_none, parse_integer, parse_integer_between
from ...protocol.arguments.options import Options, option
from ...protocol.errors import CommandError, SyntaxError_, as_text
from ..acl.users import Users
from ..client import Client
from ..client_info import (
    age_seconds,
    client_type,
    flag_letters,
    host_of,
    idle_seconds,
    local_address,
    parse_client_type,
)

Predicate = Callable[[Client, Client], bool]
"""Takes (caller, other) and returns whether `other` matches."""

FLAG_LETTERS = frozenset("OSMPxbtRBdcuAUreTN")


def _equals[T](
    read: Callable[[Client], T], parse: Callable[[bytes], T], negate: bool = False
) -> Callable[[bytes], Predicate]:
    """Return an option parser whose filter compares a client attribute with the option's argument."""

    def predicate(arg: bytes) -> Predicate:
        wanted = parse(arg)
        return lambda _, other: (read(other) == wanted) is not negate

    return predicate


def _count_id_args(args: list[bytes], first: int) -> int:
    """Return the number of arguments of ID: one, plus any integers that follow."""
    stop = first + 1
    while stop < len(args) and integer_or_none(args[stop]) is not None:
        stop += 1
    return stop - first


def _parse_positive_id(arg: bytes) -> int:
    return parse_integer_between(arg, 1, INT64_MAX, "client-id should be greater than 0")


def _parse_any_id(arg: bytes) -> int:
    return parse_integer(arg, "Invalid client ID")


def _one_of(*ids: bytes, negate: bool = False, parse: Callable[[bytes], int] = _parse_positive_id) -> Predicate:
    wanted = {str(parse(each)) for each in ids}  # A client could make the hashes of integers collide.
    return lambda _, other: (str(other.id) in wanted) is not negate


def _at_least(read: Callable[[Client], int], name: str) -> Callable[[bytes], Predicate]:
    def predicate(arg: bytes) -> Predicate:
        seconds = parse_integer(arg, f"{name} is not an integer or out of range")
        if seconds < 1:
            raise CommandError(f"{name} should be greater than 0")
        return lambda _, other: read(other) >= seconds

    return predicate


def _has_flags(letters: bytes, negate: bool = False) -> Predicate:
    wanted = frozenset(as_text(letters))
    if not wanted <= FLAG_LETTERS:
        filter_name = "NOT-FLAGS" if negate else "provided"
        raise CommandError(f"Unknown flags found in the {filter_name} filter: {as_text(letters)}")
    return lambda _, other: wanted.issubset(flag_letters(other)) is not negate


@dataclass(frozen=True, slots=True)
class _UserFilter:
    """A filter on the client's user. The user must exist."""

    name: bytes
    negate: bool = False

    def __call__(self, caller: Client, other: Client) -> bool:
        return (other.user.name == self.name) is not self.negate


def _database(arg: bytes) -> int:
    return parse_integer(arg, "DB is not an integer or out of range")


def _match_all(caller: Client, other: Client) -> bool:
    return True


def _match_others(caller: Client, other: Client) -> bool:
    return other is not caller


def _skip_me(word: bytes) -> Predicate:
    if word.lower() not in (b"yes", b"no"):
        raise SyntaxError_
    return _match_others if word.lower() == b"yes" else _match_all


def visible_clients(clients: dict[int, Client], caller: Client) -> list[Client]:
    """Return the clients that the caller can list or kill. A gateway client sees only that gateway's clients."""
    return [other for other in clients.values() if caller.frontend is None or other.frontend is not None]


class ClientFilters(Options):
    """The filters of CLIENT LIST. Each attribute is a predicate, or None if the filter was not given."""

    id: Predicate | None = option("ID", partial(_one_of, parse=_parse_any_id), None, takes=_count_id_args)
    not_id: Predicate | None = option("NOT-ID", partial(_one_of, negate=True), None, takes=_count_id_args)
    type: Predicate | None = option("TYPE", _equals(client_type, parse_client_type), None)
    not_type: Predicate | None = option("NOT-TYPE", _equals(client_type, parse_client_type, negate=True), None)
    address: Predicate | None = option("ADDR", _equals(lambda other: other.peer, bytes), None)
    not_address: Predicate | None = option("NOT-ADDR", _equals(lambda other: other.peer, bytes, negate=True), None)
    local: Predicate | None = option("LADDR", _equals(local_address, bytes), None)
    not_local: Predicate | None = option("NOT-LADDR", _equals(local_address, bytes, negate=True), None)
    host: Predicate | None = option("IP", _equals(host_of, bytes), None)
    not_host: Predicate | None = option("NOT-IP", _equals(host_of, bytes, negate=True), None)
    user: Predicate | None = option("USER", _UserFilter, None)
    not_user: Predicate | None = option("NOT-USER", partial(_UserFilter, negate=True), None)
    name: Predicate | None = option("NAME", _equals(lambda other: other.name, bytes), None)
    not_name: Predicate | None = option("NOT-NAME", _equals(lambda other: other.name, bytes, negate=True), None)
    library: Predicate | None = option("LIB-NAME", _equals(lambda other: other.lib_name, bytes), None)
    not_library: Predicate | None = option(
        "NOT-LIB-NAME", _equals(lambda other: other.lib_name, bytes, negate=True), None
    )
    version: Predicate | None = option("LIB-VER", _equals(lambda other: other.lib_version, bytes), None)
    not_version: Predicate | None = option(
        "NOT-LIB-VER", _equals(lambda other: other.lib_version, bytes, negate=True), None
    )
    database: Predicate | None = option("DB", _equals(lambda other: other.db.index, _database), None)
    not_database: Predicate | None = option(
        "NOT-DB", _equals(lambda other: other.db.index, _database, negate=True), None
    )
    flags: Predicate | None = option("FLAGS", _has_flags, None)
    not_flags: Predicate | None = option("NOT-FLAGS", partial(_has_flags, negate=True), None)
    age: Predicate | None = option("MAXAGE", _at_least(age_seconds, "maxage"), None)
    idle: Predicate | None = option("IDLE", _at_least(idle_seconds, "idle"), None)
    skip_me: Predicate = option("SKIPME", _skip_me, _match_all)

    def find_clients(self, clients: dict[int, Client], users: Users, caller: Client) -> list[Client]:
        """Return the matching clients in connection order. O(clients)."""
        given = {"skip_me": self.skip_me, **vars(self)}
        for predicate in given.values():
            if isinstance(predicate, _UserFilter) and users.get(predicate.name) is None:
                raise CommandError(f"No such user '{as_text(predicate.name)}'")
        visible = visible_clients(clients, caller)
        return [other for other in visible if all(predicate(caller, other) for predicate in given.values())]


class KillFilters(ClientFilters):
    """The filters of CLIENT KILL, where SKIPME defaults to yes."""

    id: Predicate | None = option("ID", _one_of, None, takes=_count_id_args)
    skip_me: Predicate = option("SKIPME", _skip_me, _match_others)
