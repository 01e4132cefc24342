"""Points on the Earth, with the bounds and radius of the GEO* commands."""

import math

import numpy as np
from pyredis_cluster.node.modules.api import EARTH_RADIUS_M, LATITUDE_MAX, CommandError, parse_float
from pyredis_cluster.node.modules.builtin.vectors import Array


def check_coordinates(longitude: float, latitude: float) -> None:
    if abs(longitude) > 180 or abs(latitude) > LATITUDE_MAX:
        raise CommandError(f"Invalid geo coordinates: {longitude:f}, {latitude:f}")


def parse_point(text: bytes) -> tuple[float, float]:
    """Parse a longitude and a latitude, separated by a comma or a space. Raise CommandError if they are invalid."""
    first, _, second = text.strip().partition(b"," if b"," in text else b" ")
    longitude, latitude = (parse_float(part.strip(), "Invalid geo string") for part in (first, second))
    check_coordinates(longitude, latitude)
    return longitude, latitude


def select_within(points: Array, longitude: float, latitude: float, radius_m: float) -> Array:
    """Return the positions of the points that are in a circle."""
    angle = min(radius_m / EARTH_RADIUS_M, math.pi)
    rows = np.flatnonzero(abs(points[:, 1] - latitude) <= math.degrees(angle))
    longitudes, latitudes = np.radians(points[rows]).T
    x, y = math.radians(longitude), math.radians(latitude)
    haversines = np.sin((latitudes - y) / 2) ** 2 + np.cos(latitudes) * math.cos(y) * np.sin((longitudes - x) / 2) ** 2
    inside: Array = rows[np.minimum(haversines, 1) <= math.sin(angle / 2) ** 2]
    return inside
