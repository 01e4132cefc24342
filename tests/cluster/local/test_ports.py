"""Checking and claiming ports for local nodes."""

import socket
import subprocess
import sys

import pytest
from pyredis_cluster.errors import LaunchError
from pyredis_cluster.local.ports import (
    BUS_PORT_OFFSET,
    PORT_MAX,
    PORT_RANGE_VARIABLE,
    PortClaims,
    PortTaken,
    require_free_ports,
)
from pyredis_cluster.testing import LocalNode

from tests.support.processes import FIRST_CHOSEN_PORT, LAST_CHOSEN_PORT, free_port, free_ports

HOST = "127.0.0.1"


@pytest.mark.parametrize("offset", [0, BUS_PORT_OFFSET])
def test_a_taken_port_or_bus_port_is_named(offset: int) -> None:
    port = free_port()
    text = f"port {port + offset} on 127.0.0.1: Address already"
    with socket.create_server((HOST, port + offset)), pytest.raises(PortTaken, match=text) as caught:
        require_free_ports(HOST, port)
    assert caught.value.number == port + offset


@pytest.mark.parametrize("port", [0, PORT_MAX + 1, 70_000])
def test_a_port_without_room_for_the_bus_is_refused(port: int) -> None:
    with pytest.raises(LaunchError, match="must be between 1 and 55535"):
        require_free_ports(HOST, port)


def test_missing_optional_bind_address_is_ignored() -> None:
    require_free_ports("127.0.0.1 -192.0.2.1", free_port())
    with pytest.raises(LaunchError, match=r"192\.0\.2\.1"):
        require_free_ports("127.0.0.1 192.0.2.1", free_port())


def test_only_one_of_two_claims_on_the_same_ports_succeeds() -> None:
    one, other = free_port(), free_port()
    with PortClaims(HOST) as first, PortClaims(HOST) as second:
        first.claim([one])
        with pytest.raises(PortTaken, match=f"another `pyredis-cluster` is starting a node on port {one}"):
            second.claim([other, one])
        # The failed claim has released its other ports.
        first.claim([other])
    with PortClaims(HOST) as third:
        third.claim([one, other])


def test_bus_port_cannot_be_claimed_as_a_client_port() -> None:
    port = free_port()
    with PortClaims(HOST) as one, PortClaims(HOST) as other:
        one.claim([port])
        with pytest.raises(PortTaken, match=f"port {port + BUS_PORT_OFFSET}"):
            other.claim([port + BUS_PORT_OFFSET])


def test_chosen_ports_are_consecutive_free_and_claimed() -> None:
    with PortClaims(HOST) as claims, PortClaims(HOST) as others:
        ports = claims.choose(6)
        assert len(ports) == 6
        for port in ports:
            require_free_ports(HOST, port)
            with pytest.raises(PortTaken):
                others.claim([port])


@pytest.mark.system
def test_child_process_chooses_in_the_given_range(monkeypatch: pytest.MonkeyPatch) -> None:
    first = free_ports(3)
    monkeypatch.setenv(PORT_RANGE_VARIABLE, f"{first}-{first + 2}")
    program = f"from pyredis_cluster.local.ports import PortClaims; print(PortClaims('{HOST}').choose(3))"
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == f"{range(first, first + 3)}\n"


def test_launchers_of_this_test_run_stay_in_their_workers_range(redis_node: LocalNode) -> None:
    with PortClaims(HOST) as claims:
        ports = [redis_node.port, *(claims.choose(1)[0] for _ in range(20))]
    assert min(ports) >= FIRST_CHOSEN_PORT and max(ports) <= LAST_CHOSEN_PORT


@pytest.mark.parametrize("text", ["20000", "20000-20001", "20400-20000", "a-b"])
def test_unusable_range_is_rejected(monkeypatch: pytest.MonkeyPatch, text: str) -> None:
    monkeypatch.setenv(PORT_RANGE_VARIABLE, text)
    with PortClaims(HOST) as claims, pytest.raises(LaunchError, match=f"'{text}': expected FIRST-LAST"):
        claims.choose(3)
