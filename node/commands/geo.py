"""Geospatial commands (Redis: geo.c).

A geospatial index is an ordinary sorted set whose scores are 52-bit geohashes. A search reads the score ranges of at
most nine geohash cells, not the whole set.
"""

from __future__ import annotations

from collections.abc import Sequence
from operator import itemgetter
from typing import TypeVar

from ..arguments.numbers import parse_float, parse_integer
from ..arguments.options import Options, choice, flag, option
from ..dispatch.client import Client
from ..dispatch.command import KeySpec, command, key
from ..errors import CommandError, SyntaxError_, as_text
from ..native.binding import native
from ..resp.reply import EMPTY_ARRAY, array, bulk, bulk_array, integer
from ..values.geohash import LATITUDE_MAX, LONGITUDE_MAX, Box, Circle, Found, decode, distance_m, encode, inside
from ..values.sorted_set import SortedSet
from .zset.basic import add_one, read_sorted_set, store, zadd

_UNITS_M = {b"m": 1.0, b"km": 1000.0, b"ft": 0.3048, b"mi": 1609.34}
_ALPHABET = "0123456789bcdefghjkmnpqrstuvwxyz"
_HASH_CHARS = 11
_DISTANCE_SCALE = 10_000
"""Distances are reported with four decimals."""

_ROUNDED_MAX = float(1 << 63)
"""Scaled distances are capped here, where Redis's 64-bit rounding overflows."""


def parse_coordinates(longitude: bytes, latitude: bytes) -> tuple[float, float]:
    """Parse a longitude and a latitude, or raise CommandError if they are out of range."""
    x, y = parse_float(longitude), parse_float(latitude)
    if not (abs(x) <= LONGITUDE_MAX and abs(y) <= LATITUDE_MAX):
        raise CommandError(f"invalid longitude,latitude pair {x:f},{y:f}")
    return x, y


def parse_unit(arg: bytes) -> float:
    """Return the length of a distance unit in meters."""
    meters = _UNITS_M.get(arg.lower())
    if meters is None:
        raise CommandError("unsupported unit provided. please use M, KM, FT, MI")
    return meters


def distance_reply(distance: float) -> bytes:
    """Encode a distance as a bulk string in either protocol (Redis: addReplyDoubleDistance)."""
    scaled = distance * _DISTANCE_SCALE
    units = round(scaled) if scaled < _ROUNDED_MAX else 1 << 63
    return bulk(b"%d.%04d" % divmod(units, _DISTANCE_SCALE))


def coordinates_reply(client: Client, score: float) -> bytes:
    """Encode a geohash score as [longitude, latitude]."""
    return array([*map(client.resp.double, decode(score))])


class _AddOptions(Options):
    """The options of GEOADD, which are passed on to ZADD."""

    nx: bool = flag("NX")
    xx: bool = flag("XX")
    changed: bool = flag("CH")


@command("geoadd", arity=-5, flags="write denyoom", keys=key("RW update"), since="3.2.0", group="geo", event="zadd")
def geoadd(client: Client, args: list[bytes]) -> bytes:
    """GEOADD key [NX | XX] [CH] longitude latitude member [longitude latitude member ...] -> number of members added

    Adds one or more members to a geospatial index. The key is created if it doesn't exist.

    Complexity: O(log(N)) for each item added, where N is the number of elements in the sorted set.
    """
    keyspace = client.db.keyspace
    changes = keyspace.dirty
    score = native.geo_score(args[2], args[3]) if len(args) == 5 and native is not None else None
    if score is not None:
        as_zadd = [b"ZADD", args[1], b"%d" % score, args[4]]
        reply = add_one(client, args[1], client.db.lookup_write(args[1]), args[4], float(score))
    else:
        as_zadd = _as_zadd(args)
        reply = zadd(client, as_zadd)
    if keyspace.dirty != changes:
        client.propagate_as(as_zadd)
    return reply


def _as_zadd(args: list[bytes]) -> list[bytes]:
    options, first = _AddOptions.leading(args, 2)
    if (len(args) - first) % 3 or (options.nx and options.xx):
        raise SyntaxError_
    replaced = [b"ZADD", *args[1:first]]
    for at in range(first, len(args), 3):
        replaced += [b"%d" % encode(*parse_coordinates(args[at], args[at + 1])), args[at + 2]]
    return replaced


@command("geopos", arity=-2, flags="readonly", keys=key("RO access"), since="3.2.0", group="geo")
def geopos(client: Client, args: list[bytes]) -> bytes:
    """GEOPOS key [member [member ...]] -> an array of [longitude, latitude] and nulls

    Returns the longitude and latitude of members from a geospatial index.

    Complexity: O(1) for each member requested.
    """
    zset = read_sorted_set(client, args[1])
    scores = [None if zset is None else zset.scores.get(member) for member in args[2:]]
    return array([client.resp.null_array if score is None else coordinates_reply(client, score) for score in scores])


@command("geodist", arity=-4, flags="readonly", keys=key("RO access"), since="3.2.0", group="geo")
def geodist(client: Client, args: list[bytes]) -> bytes:
    """GEODIST key member1 member2 [M | KM | FT | MI] -> the distance in that unit, or null

    Returns the distance between two members of a geospatial index.

    Complexity: O(1)
    """
    if len(args) > 5:
        raise SyntaxError_
    unit_m = parse_unit(args[4]) if len(args) == 5 else 1.0
    zset = read_sorted_set(client, args[1])
    one, other = (None, None) if zset is None else map(zset.scores.get, args[2:4])
    if one is None or other is None:
        return client.resp.null
    return distance_reply(distance_m(*decode(one), *decode(other)) / unit_m)


@command("geohash", arity=-2, flags="readonly", keys=key("RO access"), since="3.2.0", group="geo")
def geohash(client: Client, args: list[bytes]) -> bytes:
    """GEOHASH key [member [member ...]] -> an array of bulk | null

    Returns members from a geospatial index as geohash strings.

    Complexity: O(1) for each member requested.
    """
    zset = read_sorted_set(client, args[1])
    scores = [None if zset is None else zset.scores.get(member) for member in args[2:]]
    return client.resp.bulks([None if score is None else _standard_geohash(score) for score in scores])


def _standard_geohash(score: float) -> bytes:
    """Return the 11-character geohash.org string, which uses latitudes up to 90. The last character is always 0."""
    bits = encode(*decode(score), latitude_max=90.0)
    characters = [_ALPHABET[bits >> 47 - 5 * at & 31] for at in range(_HASH_CHARS - 1)]
    return ("".join(characters) + _ALPHABET[0]).encode()


# Search options


def _parse_size(arg: bytes, name: str) -> float:
    return parse_float(arg, f"need numeric {name}")


def _parse_radius(radius: bytes, unit: bytes) -> tuple[float, float]:
    """Return (radius, meters per unit)."""
    found = _parse_size(radius, "radius")
    if found < 0:
        raise CommandError("radius cannot be negative")
    return found, parse_unit(unit)


def _parse_box(width: bytes, height: bytes, unit: bytes) -> tuple[float, float, float]:
    """Return (width, height, meters per unit)."""
    found = _parse_size(width, "width"), _parse_size(height, "height")
    if min(found) < 0:
        raise CommandError("height or width cannot be negative")
    return *found, parse_unit(unit)


def _parse_count(arg: bytes) -> int:
    count = parse_integer(arg)
    if count <= 0:
        raise CommandError("COUNT must be > 0")
    return count


class _Options(Options):
    """The options common to all search commands."""

    with_distance: bool = flag("WITHDIST")
    with_hash: bool = flag("WITHHASH")
    with_coordinates: bool = flag("WITHCOORD")
    any: bool = flag("ANY")
    count: int = option("COUNT", _parse_count, 0)
    descending: bool | None = choice({"ASC": False, "DESC": True}, default=None)

    def check_storing(self, stores: str) -> None:
        """Reject WITH options if the result is stored. `stores` names the storing command or option, or is empty."""
        if stores and (self.with_distance or self.with_hash or self.with_coordinates):
            raise CommandError(f"{stores} is not compatible with WITHDIST, WITHHASH and WITHCOORD options")

    def check_any(self) -> None:
        """Reject ANY without COUNT."""
        if self.any and not self.count:
            raise CommandError("the ANY argument requires COUNT argument")


class _RadiusOptions(_Options):
    store: bytes | None = option("STORE", bytes, None)
    store_distances: bytes | None = option("STOREDIST", bytes, None)


class _SearchOptions(_Options):
    member: bytes | None = option("FROMMEMBER", bytes, None, group="from")
    center: tuple[float, float] | None = option("FROMLONLAT", parse_coordinates, None, takes=2, group="from")
    radius: tuple[float, float] | None = option("BYRADIUS", _parse_radius, None, takes=2, group="by")
    box: tuple[float, float, float] | None = option("BYBOX", _parse_box, None, takes=3, group="by")


class _SearchStoreOptions(_SearchOptions):
    distances: bool = flag("STOREDIST")


_AnySearch = TypeVar("_AnySearch", bound=_SearchOptions)


# Searching


def _member_coordinates(zset: SortedSet, member: bytes) -> tuple[float, float]:
    score = zset.scores.get(member)
    if score is None:
        raise CommandError("could not decode requested zset member")
    return decode(score)


def _search(zset: SortedSet, shape: Circle | Box, options: _Options) -> list[Found]:
    """Return the members inside a shape. COUNT keeps the nearest ones unless ANY is given. O(n + m log m)."""
    found = inside(zset.index, shape, options.count if options.any else 0)
    descending = options.descending
    if descending is None and options.count and not options.any:
        descending = False
    if descending is not None:
        found.sort(key=itemgetter(0), reverse=descending)
    return found[: options.count] if options.count else found


def _reply(client: Client, found: list[Found], options: _Options, unit_m: float) -> bytes:
    if not (options.with_distance or options.with_hash or options.with_coordinates):
        return bulk_array([member for _, member, _ in found])
    header = b"*%d\r\n" % (1 + options.with_distance + options.with_hash + options.with_coordinates)
    parts = [b"*%d\r\n" % len(found)]
    for meters, member, score in found:
        parts += header, bulk(member)
        if options.with_distance:
            parts.append(distance_reply(meters / unit_m))
        if options.with_hash:
            parts.append(integer(int(score)))
        if options.with_coordinates:
            parts.append(coordinates_reply(client, score))
    return b"".join(parts)


def _store_results(client: Client, name: bytes, found: list[Found], unit_m: float | None) -> bytes:
    """Store the results. If `unit_m` is given, the scores are distances in that unit."""
    scores = {member: score if unit_m is None else distance / unit_m for distance, member, score in found}
    reply = store(client, name, scores)
    if scores:
        client.db.keyspace.dirty += len(scores) - 1
    return reply


# GEOSEARCH


def _search_area(zset: SortedSet, options: _SearchOptions) -> tuple[Circle | Box, float]:
    """Return the search area and the meters per unit."""
    assert options.center is not None or options.member is not None
    center = options.center or _member_coordinates(zset, options.member or b"")
    if options.box is not None:
        width, height, unit_m = options.box
        return Box(*center, width * unit_m, height * unit_m), unit_m
    assert options.radius is not None
    radius, unit_m = options.radius
    return Circle(*center, radius * unit_m), unit_m


def _parse_search(kind: type[_AnySearch], args: list[bytes], first: int, zset: SortedSet | None) -> _AnySearch:
    """Parse the options. As in Redis, a missing FROMMEMBER is reported before errors in later options."""
    try:
        return kind.parse(args, first)
    except CommandError:
        words = [arg.lower() for arg in args[first:-1]]
        origin = next((at for at, word in enumerate(words) if word in (b"frommember", b"fromlonlat")), None)
        if zset is not None and origin is not None and words[origin] == b"frommember":
            _member_coordinates(zset, args[first + origin + 1])
        raise


def _check_search(args: list[bytes], options: _SearchOptions, stores: str) -> None:
    name = as_text(args[0])
    options.check_storing(stores)
    if options.member is None and options.center is None:
        raise CommandError(f"exactly one of FROMMEMBER or FROMLONLAT can be specified for {name}")
    if options.radius is None and options.box is None:
        raise CommandError(f"exactly one of BYRADIUS and BYBOX can be specified for {name}")
    options.check_any()


@command("geosearch", arity=-7, flags="readonly", keys=key("RO access"), since="6.2.0", group="geo")
def geosearch(client: Client, args: list[bytes]) -> bytes:
    """GEOSEARCH key <FROMMEMBER member | FROMLONLAT longitude latitude> <BYRADIUS radius <M | KM | FT | MI> | BYBOX width height <M | KM | FT | MI>> [ASC | DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH] -> array of members, each with the requested details

    Queries a geospatial index for members inside an area of a box or a circle.

    Complexity: O(N+log(M)) where N is the number of elements in the grid-aligned bounding box area around the shape provided as the filter and M is the number of items inside the shape
    """  # noqa: E501
    zset = read_sorted_set(client, args[1])
    options = _parse_search(_SearchOptions, args, 2, zset)
    _check_search(args, options, "")
    if zset is None:
        return EMPTY_ARRAY
    shape, unit_m = _search_area(zset, options)
    return _reply(client, _search(zset, shape, options), options, unit_m)


@command(
    "geosearchstore",
    arity=-8,
    flags="write denyoom",
    keys=key("OW update") + key("RO access", 2),
    since="6.2.0",
    group="geo",
)
def geosearchstore(client: Client, args: list[bytes]) -> bytes:
    """GEOSEARCHSTORE destination source <FROMMEMBER member | FROMLONLAT longitude latitude> <BYRADIUS radius <M | KM | FT | MI> | BYBOX width height <M | KM | FT | MI>> [ASC | DESC] [COUNT count [ANY]] [STOREDIST] -> number of members stored

    Queries a geospatial index for members inside an area of a box or a circle, optionally stores the result.

    Complexity: O(N+log(M)) where N is the number of elements in the grid-aligned bounding box area around the shape provided as the filter and M is the number of items inside the shape
    """  # noqa: E501
    zset = read_sorted_set(client, args[2])
    options = _parse_search(_SearchStoreOptions, args, 3, zset)
    _check_search(args, options, "GEOSEARCHSTORE")
    if zset is None:
        return _store_results(client, args[1], [], None)
    shape, unit_m = _search_area(zset, options)
    return _store_results(client, args[1], _search(zset, shape, options), unit_m if options.distances else None)


# GEORADIUS and GEORADIUSBYMEMBER


def _store_position(args: Sequence[bytes]) -> int:
    """Return the position of the last STORE or STOREDIST key, or 0 (Redis: georadiusGetKeys)."""
    return max(_RadiusOptions.locate(args, 5, "store", "store_distances"), default=0)


def _find_keys(args: list[bytes]) -> list[int]:
    stored = _store_position(args)
    return [1, stored] if stored else [1]


def _radius_keys(start: int) -> tuple[KeySpec, ...]:
    targets = [KeySpec("OW update", keyword=(word, start)) for word in (b"STORE", b"STOREDIST")]
    return (*key("RO access"), *targets)


def _georadius(client: Client, args: list[bytes], first: int, kind: type[_Options]) -> bytes:
    """Run any GEORADIUS variant. The options start at `first`, after the radius and its unit."""
    zset = read_sorted_set(client, args[1])
    center = (0.0, 0.0)
    radius, unit_m = 0.0, 1.0
    if first == 6:  # The center is a longitude and a latitude, not a member.
        center = parse_coordinates(args[2], args[3])
    elif zset is not None:
        center = _member_coordinates(zset, args[2])
    if first == 6 or zset is not None:
        radius, unit_m = _parse_radius(args[first - 2], args[first - 1])
    options = kind.parse(args, first) if len(args) > first else kind()
    target = _store_position(args) if isinstance(options, _RadiusOptions) else 0
    options.check_storing("STORE option in GEORADIUS" if target else "")
    options.check_any()
    found = [] if zset is None else _search(zset, Circle(*center, radius * unit_m), options)
    if not target:
        return _reply(client, found, options, unit_m) if found else EMPTY_ARRAY
    return _store_results(client, args[target], found, unit_m if args[target - 1].lower() == b"storedist" else None)


@command(
    "georadius",
    arity=-6,
    flags="write denyoom movablekeys",
    keys=_radius_keys(6),
    find_keys=_find_keys,
    since="3.2.0",
    group="geo",
    event="georadiusstore",
)
def georadius(client: Client, args: list[bytes]) -> bytes:
    """GEORADIUS key longitude latitude radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC] [STORE storekey | STOREDIST storedistkey] -> as GEOSEARCH, or number of members stored

    Queries a geospatial index for members within a distance from a coordinate, optionally stores the result.

    Complexity: O(N+log(M)) where N is the number of elements inside the bounding box of the circular area delimited by center and radius and M is the number of items inside the index.
    """  # noqa: E501
    return _georadius(client, args, 6, _RadiusOptions)


@command(
    "georadiusbymember",
    arity=-5,
    flags="write denyoom movablekeys",
    keys=_radius_keys(5),
    find_keys=_find_keys,
    since="3.2.0",
    group="geo",
    event="georadiusstore",
)
def georadiusbymember(client: Client, args: list[bytes]) -> bytes:
    """GEORADIUSBYMEMBER key member radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC] [STORE storekey | STOREDIST storedistkey] -> as GEOSEARCH, or number of members stored

    Queries a geospatial index for members within a distance from a member, optionally stores the result.

    Complexity: O(N+log(M)) where N is the number of elements inside the bounding box of the circular area delimited by center and radius and M is the number of items inside the index.
    """  # noqa: E501
    return _georadius(client, args, 5, _RadiusOptions)


@command("georadius_ro", arity=-6, flags="readonly", keys=key("RO access"), since="3.2.10", group="geo")
def georadius_ro(client: Client, args: list[bytes]) -> bytes:
    """GEORADIUS_RO key longitude latitude radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC] -> as GEOSEARCH

    Returns members from a geospatial index that are within a distance from a coordinate.

    Complexity: O(N+log(M)) where N is the number of elements inside the bounding box of the circular area delimited by center and radius and M is the number of items inside the index.
    """  # noqa: E501
    return _georadius(client, args, 6, _Options)


@command("georadiusbymember_ro", arity=-5, flags="readonly", keys=key("RO access"), since="3.2.10", group="geo")
def georadiusbymember_ro(client: Client, args: list[bytes]) -> bytes:
    """GEORADIUSBYMEMBER_RO key member radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC] -> as GEOSEARCH

    Returns members from a geospatial index that are within a distance from a member.

    Complexity: O(N+log(M)) where N is the number of elements inside the bounding box of the circular area delimited by center and radius and M is the number of items inside the index.
    """  # noqa: E501
    return _georadius(client, args, 5, _Options)
