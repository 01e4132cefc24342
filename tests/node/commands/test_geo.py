"""Geospatial commands: scores and distances match Redis's digit for digit, and searches are exact."""

from typing import TYPE_CHECKING, Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from pyredis_cluster.node.storage.types.sorted_set.geohash import decode, distance_m, encode

if TYPE_CHECKING:
    from tests.support.node import Node

SICILY = ("GEOADD", "g", 13.361389, 38.115556, "Palermo", 15.087269, 37.502669, "Catania")
COORDINATES = st.tuples(st.floats(-180, 180), st.floats(-85, 85))


@pytest.fixture
def sicily(node: Node) -> Node:
    node.ask(*SICILY)
    return node


def test_geoadd_stores_geohash_and_propagates_zadd(node: Node) -> None:
    assert node.ask(*SICILY) == 2
    assert node.ask("ZSCORE", "g", "Palermo") == b"3479099956230698"
    assert node.propagated() == [
        [b"ZADD", b"g", b"3479099956230698", b"Palermo", b"3479447370796909", b"Catania"],
    ]
    assert node.ask("GEOADD", "g", 13.361389, 38.115556, "Palermo") == 0
    node.ask("SET", "k", "v")
    assert node.propagated() == [[b"SET", b"k", b"v"]]
    assert node.ask("GEOADD", "g", "XX", "CH", 13.361389, 38.2, "Palermo", 1, 1, "x") == 1
    assert node.ask("GEOADD", "g", "NX", 1, 1, "Palermo") == 0


def test_positions_distances_and_hashes(sicily: Node) -> None:
    assert sicily.ask("GEOPOS", "g", "Palermo", "none") == [
        [b"13.361389338970184", b"38.1155563954963"],
        None,
    ]
    assert sicily.run(b"GEOPOS", b"g", b"none") == b"*1\r\n*-1\r\n"
    assert sicily.ask("GEODIST", "g", "Palermo", "Catania") == b"166274.1516"
    assert sicily.ask("GEODIST", "g", "Palermo", "Catania", "KM") == b"166.2742"
    assert sicily.ask("GEODIST", "g", "Palermo", "Palermo", "mi") == b"0.0000"
    assert sicily.ask("GEODIST", "g", "Palermo", "none") is None
    assert sicily.ask("GEODIST", "none", "a", "b") is None
    assert sicily.ask("GEOHASH", "g", "Palermo", "none", "Catania") == [b"sqc8b49rny0", None, b"sqdtr74hyu0"]
    assert sicily.ask("GEOPOS", "none", "a") == [None]
    assert sicily.ask("GEOHASH", "none") == []


def test_resp3_has_coordinates_as_doubles(sicily: Node) -> None:
    sicily.ask("HELLO", 3)
    reply = sicily.run(b"GEOPOS", b"g", b"Palermo", b"none")
    assert reply == b"*2\r\n*2\r\n,13.361389338970184\r\n,38.1155563954963\r\n_\r\n"
    assert sicily.run(b"GEODIST", b"g", b"Palermo", b"Catania") == b"$11\r\n166274.1516\r\n"


def test_out_of_range_coordinates_are_rejected(node: Node) -> None:
    wrong = "ERR invalid longitude,latitude pair {:f},{:f}"
    for x, y in ((181, 0), (0, 86), (-180.1, 0), (0, float("-inf"))):
        assert node.error("GEOADD", "g", 1, 1, "a", x, y, "b") == wrong.format(x, y)
    assert node.error("GEOADD", "g", "x", 1, "a") == "ERR value is not a valid float"
    assert node.error("GEOADD", "g", 1, 1, "a", 1) == "ERR syntax error"
    assert node.error("GEOADD", "g", "NX", "XX", 1, 1, "a") == "ERR syntax error"
    assert node.ask("EXISTS", "g") == 0


def test_search_returns_requested_details(sicily: Node) -> None:
    near = ("GEOSEARCH", "g", "FROMLONLAT", 15, 37, "BYRADIUS", 200, "km")
    assert sicily.ask(*near, "ASC") == [b"Catania", b"Palermo"]
    assert sicily.ask(*near, "DESC", "COUNT", 1) == [b"Palermo"]
    assert sicily.ask(*near, "COUNT", 1, "WITHDIST", "WITHHASH", "WITHCOORD") == [
        [b"Catania", b"56.4413", 3479447370796909, [b"15.087267458438873", b"37.50266842333162"]]
    ]
    assert len(sicily.ask(*near, "COUNT", 1, "ANY")) == 1
    assert sicily.ask("GEOSEARCH", "g", "FROMMEMBER", "Catania", "BYBOX", 400, 400, "km", "ASC") == [
        b"Catania",
        b"Palermo",
    ]
    assert sicily.ask("GEOSEARCH", "none", "FROMMEMBER", "x", "BYRADIUS", 1, "m") == []


def test_search_errors(sicily: Node) -> None:
    origin, near = ("FROMLONLAT", 0, 0), ("BYRADIUS", 1, "m")
    missing = "ERR exactly one of {} can be specified for geosearch"
    for options, error in {
        (*near, "COUNT", 1): missing.format("FROMMEMBER or FROMLONLAT"),
        (*origin, "COUNT", 1): missing.format("BYRADIUS and BYBOX"),
        (*origin, *near, "ANY"): "ERR the ANY argument requires COUNT argument",
        (*origin, *near, "COUNT", 0): "ERR COUNT must be > 0",
        (*origin, *near, "COUNT", 2**63): "ERR value is not an integer or out of range",
        (*origin, *near, "FROMMEMBER", "x"): "ERR syntax error",
        (*origin, *near, "STOREDIST"): "ERR syntax error",
        (*origin, "BYRADIUS", -1, "m"): "ERR radius cannot be negative",
        (*origin, "BYRADIUS", "x", "m"): "ERR need numeric radius",
        (*origin, "BYRADIUS", 1, "cm"): "ERR unsupported unit provided. please use M, KM, FT, MI",
        (*origin, "BYBOX", 1, -1, "m"): "ERR height or width cannot be negative",
        ("FROMMEMBER", "x", *near): "ERR could not decode requested zset member",
        ("FROMMEMBER", "x", *near, "COUNT", 0): "ERR could not decode requested zset member",
    }.items():
        assert sicily.error("geosearch", "g", *options) == error
    sicily.ask("SET", "s", "v")
    assert sicily.error("GEOSEARCH", "s", *origin, *near).startswith("WRONGTYPE")


def test_search_stores_geohashes_or_distances(sicily: Node) -> None:
    near = ("FROMLONLAT", 15, 37, "BYRADIUS", 200, "km")
    assert sicily.ask("GEOSEARCHSTORE", "to", "g", *near) == 2
    assert sicily.ask("ZSCORE", "to", "Palermo") == b"3479099956230698"
    assert sicily.ask("GEOSEARCHSTORE", "to", "g", *near, "COUNT", 1, "STOREDIST") == 1
    assert round(float(sicily.ask("ZSCORE", "to", "Catania")), 4) == 56.4413
    assert sicily.ask("GEORADIUS", "g", 15, 37, 200, "km", "STORE", "other", "STOREDIST", "to") == 2
    assert sicily.ask("EXISTS", "other") == 0
    assert sicily.ask("GEORADIUSBYMEMBER", "g", "Palermo", 1, "m", "STORE", "to") == 1
    assert sicily.ask("GEOSEARCHSTORE", "to", "none", *near) == 0
    assert sicily.ask("EXISTS", "to") == 0
    mixed = "is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
    assert sicily.error("GEOSEARCHSTORE", "to", "g", *near, "WITHDIST") == f"ERR GEOSEARCHSTORE {mixed}"
    assert sicily.error("GEORADIUS", "g", 15, 37, 200, "km", "WITHDIST", "STORE", "to") == (
        f"ERR STORE option in GEORADIUS {mixed}"
    )
    assert sicily.error("GEORADIUS_RO", "g", 15, 37, 200, "km", "STORE", "to") == "ERR syntax error"


def test_getkeys_finds_where_a_radius_search_is_stored(node: Node) -> None:
    search = ("GEORADIUS", "g", 15, 37, 200, "km")
    assert node.ask("COMMAND", "GETKEYS", *search) == [b"g"]
    assert node.ask("COMMAND", "GETKEYS", *search, "STORE", "a", "STOREDIST", "b") == [b"g", b"b"]
    assert node.ask("COMMAND", "GETKEYS", "GEORADIUSBYMEMBER", "g", "m", 1, "km", "STORE", "a") == [b"g", b"a"]


@pytest.mark.parametrize("score", [0.0, -1.0, 2.0**53, 2.0**64, float("inf"), float("-inf"), -(2.0**63), 1e300])
def test_any_score_decodes_to_valid_coordinates(score: float) -> None:
    longitude, latitude = decode(score)
    assert -180 <= longitude <= 180
    assert -85.05112878 <= latitude <= 85.05112878


@settings(max_examples=30)
@given(
    places=st.lists(COORDINATES, min_size=1, max_size=40, unique=True),
    centre=st.tuples(st.floats(-170, 170), st.floats(-60, 60)),
    radius=st.floats(1, 1_000_000),
)
def test_search_finds_members_within_radius(
    make_node: type[Node], places: list[tuple[float, float]], centre: tuple[float, float], radius: float
) -> None:
    node = make_node()
    words: list[Any] = [word for number, place in enumerate(places) for word in (*place, number)]
    node.ask("GEOADD", "g", *words)
    near = {
        b"%d" % number
        for number, place in enumerate(places)
        if distance_m(centre, decode(encode(*place))) <= radius and abs(place[0] - centre[0]) < 180
    }
    assert {*node.ask("GEOSEARCH", "g", "FROMLONLAT", *centre, "BYRADIUS", radius, "m")} == near


def test_repeated_store_option_needs_write_permission(node: Node) -> None:
    node.ask("GEOADD", "places", 0, 0, "a")
    node.ask("ACL", "SETUSER", "reader", "on", "nopass", "+@all", "%R~*", "~own")
    node.ask("AUTH", "reader", "x")
    assert node.error("GEORADIUS", "places", 0, 0, 1, "km", "STORE", "own", "STORE", "other").startswith("NOPERM")
