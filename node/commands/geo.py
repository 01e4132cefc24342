"""Geospatial commands (Redis: geo.c).

A geospatial index is an ordinary sorted set whose scores are 52-bit geohashes. A search reads the score ranges of at
most nine geohash cells, not the whole set.
"""

from collections.abc import Sequence
from operator import itemgetter

from ..execution.client import Client
from ..execution.command import KeySpec, command, key
from ..protocol.arguments.numbers import parse_float, parse_integer
from ..protocol.arguments.options import Options, choice, flag, option
from ..protocol.doubles import format_double
from ..protocol.errors import CommandError, SyntaxError_, as_text
from ..protocol.reply import array, bulk, bulk_array, integer
from ..storage.types.sorted_set import operations as sorted_sets
from ..storage.types.sorted_set.geohash import (
    CIRCLE,
    LATITUDE_MAX,
    LONGITUDE_MAX,
    METERS_PER_UNIT,
    Match,
    Point,
    decode,
    distance_m,
    encode,
)
from .sorted_set.basic import AddOptions

_ALPHABET = b"0123456789bcdefghjkmnpqrstuvwxyz"
_DISTANCE, _MEMBER = itemgetter(0), itemgetter(1)
_DISTANCE_SCALE = 10_000
"""Distances are reported with four decimals."""

_ROUNDED_MAX = float(1 << 63)
"""Scaled distances are capped here, where Redis's 64-bit rounding overflows."""


def parse_coordinates(longitude: bytes, latitude: bytes) -> Point:
    """Parse a longitude and a latitude, or raise CommandError if they are out of range."""
    x, y = parse_float(longitude), parse_float(latitude)
    if not (abs(x) <= LONGITUDE_MAX and abs(y) <= LATITUDE_MAX):
        raise CommandError(f"invalid longitude,latitude pair {x:f},{y:f}")
    return x, y


def parse_unit(arg: bytes) -> float:
    """Return the length of a distance unit in meters."""
    meters = METERS_PER_UNIT.get(arg.lower())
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
    longitude, latitude = decode(score)
    return b"*2\r\n" + client.resp.double(longitude) + client.resp.double(latitude)


@command("geoadd", arity=-5, flags="write denyoom", keys=key("RW update"), since="3.2.0", group="geo", event="zadd")
def geoadd(client: Client, args: list[bytes]) -> bytes:
    """GEOADD key [NX | XX] [CH] longitude latitude member [longitude latitude member ...] -> number of members added

    Adds one or more members to a geospatial index. The key is created if it doesn't exist.

    Complexity: O(log(N)) for each item added, where N is the number of elements in the sorted set.
    """
    options, first = AddOptions.leading(args, 2) if args[2].isalpha() else (None, 2)
    if (len(args) - first) % 3 or len(args) == first or (options and options.nx and options.xx):
        raise SyntaxError_
    pairs = []
    for at in range(first, len(args), 3):
        longitude, latitude = parse_coordinates(args[at], args[at + 1])
        pairs.append((float(encode(longitude, latitude)), args[at + 2]))
    if options is None:
        added, changed = sorted_sets.add(client.db, args[1], pairs)
    else:
        added, changed = sorted_sets.add_if(client.db, args[1], pairs, options.admits)
    if changed and client.context.journal.active:
        words = [word for score, member in pairs for word in (format_double(score), member)]
        client.propagated = [[b"ZADD", *args[1:first], *words]]
    return integer(changed if options and options.changed else added)


@command("geopos", arity=-2, flags="readonly", keys=key("RO access"), since="3.2.0", group="geo")
def geopos(client: Client, args: list[bytes]) -> bytes:
    """GEOPOS key [member [member ...]] -> an array of [longitude, latitude] and nulls

    Returns the longitude and latitude of members from a geospatial index.

    Complexity: O(1) for each member requested.
    """
    zset = sorted_sets.lookup_read(client.db, args[1])
    scores = [sorted_sets.score_of(zset, member) for member in args[2:]]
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
    zset = sorted_sets.lookup_read(client.db, args[1])
    one, other = sorted_sets.score_of(zset, args[2]), sorted_sets.score_of(zset, args[3])
    if one is None or other is None:
        return client.resp.null
    return distance_reply(distance_m(decode(one), decode(other)) / unit_m)


@command("geohash", arity=-2, flags="readonly", keys=key("RO access"), since="3.2.0", group="geo")
def geohash(client: Client, args: list[bytes]) -> bytes:
    """GEOHASH key [member [member ...]] -> an array of bulk | null

    Returns members from a geospatial index as geohash strings.

    Complexity: O(1) for each member requested.
    """
    zset = sorted_sets.lookup_read(client.db, args[1])
    scores = [sorted_sets.score_of(zset, member) for member in args[2:]]
    return client.resp.bulks([None if score is None else _standard_geohash(score) for score in scores])


def _standard_geohash(score: float) -> bytes:
    """Return the 11-character geohash.org string, which uses latitudes up to 90. The last character is always 0."""
    bits = encode(*decode(score), 90.0)
    return bytes([_ALPHABET[bits >> shift & 31] for shift in range(47, 0, -5)]) + b"0"


# Search options


_Shape = tuple[float, float, float]
"""The two lengths of an `Area`, and the meters per unit."""


def _parse_radius(radius: bytes, unit: bytes) -> _Shape:
    size = parse_float(radius, "need numeric radius")
    if size < 0:
        raise CommandError("radius cannot be negative")
    unit_m = parse_unit(unit)
    return size * unit_m, CIRCLE, unit_m


def _parse_box(width: bytes, height: bytes, unit: bytes) -> _Shape:
    across, up = parse_float(width, "need numeric width"), parse_float(height, "need numeric height")
    if across < 0 or up < 0:
        raise CommandError("height or width cannot be negative")
    unit_m = parse_unit(unit)
    return across * unit_m, up * unit_m, unit_m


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
        """Reject WITH options. `stores` names the command or option that stores the result."""
        if self.with_distance or self.with_hash or self.with_coordinates:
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
    center: Point | None = option("FROMLONLAT", parse_coordinates, None, takes=2, group="from")
    radius: _Shape | None = option("BYRADIUS", _parse_radius, None, takes=2, group="by")
    box: _Shape | None = option("BYBOX", _parse_box, None, takes=3, group="by")


class _SearchStoreOptions(_SearchOptions):
    distances: bool = flag("STOREDIST")


# Searching


def _member_coordinates(zset: sorted_sets.Found, member: bytes) -> Point:
    """Return a member's position, or an arbitrary one if the key is missing."""
    score = sorted_sets.score_of(zset, member)
    if score is None and sorted_sets.length(zset):
        raise CommandError("could not decode requested zset member")
    return decode(score or 0.0)


def _search(zset: sorted_sets.Found, center: Point, shape: _Shape, options: _Options) -> list[Match]:
    """Return the members inside a shape. COUNT keeps the nearest ones unless ANY is given. O(n + m log m)."""
    count, descending = options.count, options.descending
    found = sorted_sets.inside(zset, (center, shape[0], shape[1]), count if options.any else 0)
    if descending is not None or (count and not options.any):
        found.sort(key=_DISTANCE, reverse=descending is True)
    return found[:count] if count else found


def _reply(client: Client, found: list[Match], options: _Options, unit_m: float) -> bytes:
    if not (options.with_distance or options.with_hash or options.with_coordinates):
        return bulk_array([*map(_MEMBER, found)])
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


def _store_results(client: Client, name: bytes, found: list[Match], unit_m: float | None) -> bytes:
    """Store the results. If `unit_m` is given, the scores are distances in that unit."""
    scores = {member: score if unit_m is None else distance / unit_m for distance, member, score in found}
    if sorted_sets.store(client.db, name, scores):
        client.db.keyspace.dirty += len(scores) - 1
    return integer(len(scores))


# GEOSEARCH


def _geosearch(client: Client, args: list[bytes], first: int, kind: type[_SearchOptions]) -> bytes:
    """Run GEOSEARCH or GEOSEARCHSTORE. The options start at `first`, after the source key."""
    zset = sorted_sets.lookup_read(client.db, args[first - 1])
    try:
        options = kind.parse(args, first)
    except CommandError:  # As in Redis, a missing FROMMEMBER is reported before errors in later options.
        words = [arg.lower() for arg in args[first:-1]]
        origin = next((at for at, word in enumerate(words) if word in (b"frommember", b"fromlonlat")), None)
        if origin is not None and words[origin] == b"frommember":
            _member_coordinates(zset, args[first + origin + 1])
        raise
    if kind is _SearchStoreOptions:
        options.check_storing("GEOSEARCHSTORE")
    if options.member is None and options.center is None:
        raise CommandError(f"exactly one of FROMMEMBER or FROMLONLAT can be specified for {as_text(args[0])}")
    shape = options.radius or options.box
    if shape is None:
        raise CommandError(f"exactly one of BYRADIUS and BYBOX can be specified for {as_text(args[0])}")
    options.check_any()
    found = _search(zset, options.center or _member_coordinates(zset, options.member or b""), shape, options)
    if isinstance(options, _SearchStoreOptions):
        return _store_results(client, args[1], found, shape[2] if options.distances else None)
    return _reply(client, found, options, shape[2])


@command("geosearch", arity=-7, flags="readonly", keys=key("RO access"), since="6.2.0", group="geo")
def geosearch(client: Client, args: list[bytes]) -> bytes:
    """GEOSEARCH key <FROMMEMBER member | FROMLONLAT longitude latitude> <BYRADIUS radius <M | KM | FT | MI> | BYBOX width height <M | KM | FT | MI>> [ASC | DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH] -> array of members, each with the requested details

    Queries a geospatial index for members inside an area of a box or a circle.

    Complexity: O(N+log(M)) where N is the number of elements in the grid-aligned bounding box area around the shape provided as the filter and M is the number of items inside the shape
    """  # noqa: E501
    return _geosearch(client, args, 2, _SearchOptions)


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
    return _geosearch(client, args, 3, _SearchStoreOptions)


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
    zset = sorted_sets.lookup_read(client.db, args[1])
    is_by_member = first == 5
    center = _member_coordinates(zset, args[2]) if is_by_member else parse_coordinates(args[2], args[3])
    ignores_radius = is_by_member and not sorted_sets.length(zset)
    shape = (0.0, CIRCLE, 1.0) if ignores_radius else _parse_radius(args[first - 2], args[first - 1])
    options = kind.parse(args, first)
    target = _store_position(args) if kind is _RadiusOptions and len(args) > first else 0
    if target:
        options.check_storing("STORE option in GEORADIUS")
    options.check_any()
    found = _search(zset, center, shape, options)
    if not target:
        return _reply(client, found, options, shape[2])
    return _store_results(client, args[target], found, shape[2] if args[target - 1].lower() == b"storedist" else None)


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
