"""Filters for `Network.filter_datagrams`, which know the messages of the cluster bus."""

from collections.abc import Collection, Iterable
from functools import partial

from pyredis_cluster.gossip.model.messages import TAG_BYTES, Kind

from .machine.network import Address, DatagramFilter, DatagramSocket
from .world import Node

_KIND_OFFSET = 1 + TAG_BYTES + 1
_NO_RUMORS = b"\x90"
"""The end of a datagram without rumors: an empty array in MessagePack."""


def read_kind(data: bytes) -> Kind:
    return Kind(data[_KIND_OFFSET])


def between(sources: Iterable[Node], targets: Iterable[Node], apply: DatagramFilter) -> DatagramFilter:
    """Restrict a filter to the datagrams from some nodes to others."""
    senders, recipients = {node.machine for node in sources}, {node.bus_endpoint for node in targets}
    return lambda sock, to, data: apply(sock, to, data) if sock.machine in senders and to in recipients else data


def drop_kinds(kinds: Collection[Kind]) -> DatagramFilter:
    return lambda sock, to, data: None if read_kind(data) in kinds else data


def drop_rumors(sock: DatagramSocket, to: Address, data: bytes) -> bytes | None:
    """Drop each datagram that has a rumor. A node soon stops repeating one, and then its probes get through."""
    return data if data.endswith(_NO_RUMORS) else None


def reject_kinds(kinds: Collection[Kind]) -> DatagramFilter:
    """Return a filter that answers with an ICMP error, as a firewall can."""

    def reject(sock: DatagramSocket, to: Address, data: bytes) -> bytes | None:
        if read_kind(data) not in kinds:
            return data
        sock.network.scheduler.call_later(sock.network.latency_s, partial(sock.refuse, data, to))
        return None

    return reject
