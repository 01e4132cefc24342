"""Keep a copy of a running node's directory from starting under that node's ID."""

from contextlib import suppress
from typing import Final

from pyredis_cluster.gossip.model.errors import Dropped
from pyredis_cluster.gossip.model.member import NodeRecord
from pyredis_cluster.gossip.model.messages import Keyring, Kind, Message, decode, encode

from ..host.clock import start_time_slice
from ..host.system import HOST
from .datagrams import BusSockets

ATTEMPTS: Final = 10
ATTEMPT_MS: Final = 200


def describe_duplicate(original: NodeRecord) -> str:
    return (
        f"Node {original.id} is already running at {original.ip}:{original.port}, so this directory is a duplicate. "
        "To move that node, stop it first. To add a node, use an empty directory."
    )


def is_running_elsewhere(saved: NodeRecord, sockets: BusSockets, keyring: Keyring) -> bool:
    """Ask an earlier address of this node who it is. This blocks for up to 2 seconds if that host is silent."""
    address, stranger = (saved.ip, saved.bus_port), HOST.random_hex(len(saved.id) // 2)
    if not saved.ip or (sock := sockets.socket_for(address)) is None:
        return False
    question = encode(Message(Kind.CHALLENGE, stranger, 1, 1, 0, 0, None, (1, False)), keyring)
    for _ in range(ATTEMPTS):
        sockets.send(address, question)
        has_time = start_time_slice(ATTEMPT_MS * 1_000_000)
        while has_time():
            sockets.wait(ATTEMPT_MS)
            for data, _ in [each for listener in sockets.sockets for each in sockets.receive(listener)]:
                with suppress(Dropped):
                    # Usually the address is still this node's, and the question itself arrives.
                    if (message := decode(data, keyring)).sender == stranger or message.kind == Kind.PROOF:
                        return message.sender == saved.id
            if sockets.read_refusals(sock):
                return False
    return False
