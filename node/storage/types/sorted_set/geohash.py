"""Geographic positions as sorted set scores: 52 bits of interleaved longitude and latitude (Redis: geohash.c).

Floating-point operations are done in the same order as in Redis, so that the results match in every digit.
"""

from bisect import bisect_left
from collections.abc import Iterator
from math import asin, cos, hypot, isfinite, nan, pi, sin, sqrt

from pyredis_cluster.node.native.binding import overridden_in_c

from .score_index import Blocks

LONGITUDE_MAX = 180.0
LATITUDE_MAX = 85.05112878
"""The limit of the Web Mercator projection (EPSG:3857)."""

STEPS_MAX = 26
"""The number of bits per coordinate."""

METERS_PER_UNIT = {b"m": 1.0, b"km": 1000.0, b"ft": 0.3048, b"mi": 1609.34}
"""The units of the GEO* commands."""

EARTH_RADIUS_M = 6372797.560856
"""The radius of the sphere on which the GEO* commands measure distances."""

_MERCATOR_MAX_M = 20037726.37
_RADIANS = pi / 180.0
_UINT64 = 1 << 64

Point = tuple[float, float]
"""A longitude and a latitude."""

CIRCLE = -1.0
Area = tuple[Point, float, float]
"""The center, and either a box's width and height, or a radius and `CIRCLE`. Lengths are in meters."""

Match = tuple[float, bytes, float]
"""The distance from the center in meters, the member and its score."""


def _cell_index(value: float, limit: float, steps: int) -> int:
    """Return the cell of `value` when [-limit, limit) is divided into 2**steps cells."""
    return int((value - -limit) / (limit - -limit) * (1 << steps))


def _edge(cell: int, limit: float, steps: int) -> float:
    """Return the lower edge of a cell."""
    return -limit + cell * 1.0 / (1 << steps) * (limit - -limit)


def _interleave(x: int, y: int) -> int:
    """Put the bits of x in the odd positions and those of y in the even ones, by reading binary digits in base 4."""
    return int(f"{x:b}", 4) << 1 | int(f"{y:b}", 4)


@overridden_in_c("geo_encode")
def encode(longitude: float, latitude: float, latitude_max: float = LATITUDE_MAX) -> int:
    """Return the score of a position."""
    return _interleave(_cell_index(longitude, LONGITUDE_MAX, STEPS_MAX), _cell_index(latitude, latitude_max, STEPS_MAX))


@overridden_in_c("geo_decode")
def decode(score: float) -> Point:
    """Return the longitude and latitude of the center of a score's cell. Any score is accepted."""
    bits = int(score) % _UINT64 if abs(score) < _UINT64 else 0
    digits = f"{bits:064b}"
    x, y = int(digits[::2], 2), int(digits[1::2], 2)
    longitude = (_edge(x, LONGITUDE_MAX, STEPS_MAX) + _edge(x + 1, LONGITUDE_MAX, STEPS_MAX)) / 2
    latitude = (_edge(y, LATITUDE_MAX, STEPS_MAX) + _edge(y + 1, LATITUDE_MAX, STEPS_MAX)) / 2
    return min(longitude, LONGITUDE_MAX), min(latitude, LATITUDE_MAX)


def _latitude_distance_m(latitude_1: float, latitude_2: float) -> float:
    return EARTH_RADIUS_M * abs(latitude_2 * _RADIANS - latitude_1 * _RADIANS)


def distance_m(one: Point, other: Point) -> float:
    """Return the great-circle distance in meters (haversine formula)."""
    (longitude_1, latitude_1), (longitude_2, latitude_2) = one, other
    v = sin((longitude_2 * _RADIANS - longitude_1 * _RADIANS) / 2)
    if v == 0.0:
        return _latitude_distance_m(latitude_1, latitude_2)
    u = sin((latitude_2 * _RADIANS - latitude_1 * _RADIANS) / 2)
    a = u * u + cos(latitude_1 * _RADIANS) * cos(latitude_2 * _RADIANS) * v * v
    return 2.0 * EARTH_RADIUS_M * asin(min(sqrt(a), 1.0))  # rounding can push `a` above 1


def _distance_inside(area: Area, point: Point) -> float | None:
    """Return the distance from the center, or None for a position outside the area."""
    center, width_m, height_m = area
    if height_m == CIRCLE:
        return distance if (distance := distance_m(center, point)) <= width_m else None
    if _latitude_distance_m(point[1], center[1]) > height_m / 2:
        return None
    return None if distance_m(point, (center[0], point[1])) > width_m / 2 else distance_m(center, point)


# Choosing the cells to search


def _steps(reach_m: float, latitude: float) -> int:
    """Return the finest resolution at which a cell and its neighbors cover the area."""
    if reach_m == 0:
        return STEPS_MAX
    steps = -1
    while reach_m < _MERCATOR_MAX_M:
        reach_m *= 2
        steps += 1
    # Cells become narrower towards the poles.
    steps -= (abs(latitude) > 66) + (abs(latitude) > 80)
    return min(max(steps, 1), STEPS_MAX)


_DIRECTIONS = ((0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1))
"""North, south, east, west and the diagonals."""


def score_ranges(area: Area) -> Iterator[tuple[float, float]]:
    """Yield the half-open score ranges of the up to nine cells that intersect the area, the central one first.

    Redis: geohashCalculateAreasByShapeWGS84.
    """
    (longitude, latitude), width_m, height_m = area
    east_m, north_m = (width_m, width_m) if height_m == CIRCLE else (width_m / 2, height_m / 2)
    up = north_m / EARTH_RADIUS_M / _RADIANS
    # The edge nearer to the pole spans more degrees.
    edge = latitude - up if latitude < 0 else latitude + up
    sideways = east_m / EARTH_RADIUS_M / (cos(edge * _RADIANS) if isfinite(edge) else nan) / _RADIANS
    west, east, south, north = longitude - sideways, longitude + sideways, latitude - up, latitude + up

    steps = _steps(width_m if height_m == CIRCLE else hypot(east_m, north_m), latitude)
    x, y = _cell_index(longitude, LONGITUDE_MAX, steps), _cell_index(latitude, LATITUDE_MAX, steps)
    last = (1 << steps) - 1
    if steps > 1 and (
        _edge((y + 1 & last) + 1, LATITUDE_MAX, steps) < north
        or _edge(y - 1 & last, LATITUDE_MAX, steps) > south
        or _edge((x + 1 & last) + 1, LONGITUDE_MAX, steps) < east
        or _edge(x - 1 & last, LONGITUDE_MAX, steps) > west
    ):
        steps -= 1
        x, y = _cell_index(longitude, LONGITUDE_MAX, steps), _cell_index(latitude, LATITUDE_MAX, steps)
        last >>= 1

    excluded = set()
    if steps >= 2:
        if _edge(y, LATITUDE_MAX, steps) < south:
            excluded.add((1, -1))
        if _edge(y + 1, LATITUDE_MAX, steps) > north:
            excluded.add((1, 1))
        if _edge(x, LONGITUDE_MAX, steps) < west:
            excluded.add((0, -1))
        if _edge(x + 1, LONGITUDE_MAX, steps) > east:
            excluded.add((0, 1))
    shift = 2 * (STEPS_MAX - steps)
    cell = _interleave(x, y)
    yield float(cell << shift), float(cell + 1 << shift)
    before = -1
    for direction in _DIRECTIONS:
        if excluded.intersection(enumerate(direction)):
            continue
        dx, dy = direction
        cell = _interleave(x + dx & last if dx else x, y + dy & last if dy else y)
        if cell != before:  # at low resolutions, the neighbors wrap around and can be the same cell
            yield float(cell << shift), float(cell + 1 << shift)
            before = cell


@overridden_in_c("geo_inside")
def inside(blocks: Blocks, area: Area, limit: int) -> list[Match]:
    """Return the members inside the area, at most `limit` unless that is 0. O(log n + members in the cells)."""
    maxima, scores, members = blocks
    found: list[Match] = []
    for low, high in score_ranges(area):
        for block in range(len(maxima))[bisect_left(maxima, low) : bisect_left(maxima, high) + 1]:
            for at in range(bisect_left(scores[block], low), bisect_left(scores[block], high)):
                if (distance := _distance_inside(area, decode(scores[block][at]))) is not None:
                    found.append((distance, members[block][at], scores[block][at]))
                    if len(found) == limit:
                        return found
    return found
