"""Real packet filtering between local nodes: nftables in a private network namespace. Linux only, but needs no root.

All nodes listen on 127.0.0.1. Their datagrams are told apart by port, and their TCP connections by source address.
"""

import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Literal

from pyredis_cluster.node.host import platform

from ..errors import OperatorError
from ..local.ports import BUS_PORT_OFFSET

Action = Literal["drop", "reject"]

_NODE_SOURCES = "127.1.0.0/16"


def find_nft() -> str | None:
    """Return the path of `nft`, which is usually outside an ordinary user's PATH."""
    return shutil.which("nft") or shutil.which("nft", path="/usr/sbin:/sbin")


def source_address(port: int) -> str:
    """Return the `bind-source-addr` by which the firewall recognizes a node's outgoing connections."""
    return f"127.1.{port >> 8}.{port & 255}"


class Firewall:
    """Creating one moves this process into a new network namespace for good, so that no rule can affect the host.

    The process must have only one thread.

    Raises:
        OperatorError: If nftables or unprivileged namespaces are not available.
    """

    def __init__(self) -> None:
        if not platform.IS_LINUX:
            raise OperatorError("the firewall faults need Linux: run without --firewall")
        program = find_nft()
        if program is None:
            raise OperatorError("the firewall faults need nft: install the nftables package")
        self._program = program
        try:
            platform.enter_network_namespace()
        except OSError as error:
            text = f"cannot create a network namespace: {error.strerror}. Allow unprivileged user namespaces"
            raise OperatorError(text) from error
        with self.isolate(1, "reject"):  # Fail now if the kernel lacks support.
            pass

    @contextmanager
    def isolate(self, port: int, action: Action) -> Iterator[None]:
        """Filter all packets between the node on `port` and the other nodes. Clients still reach it."""
        own, bus_port = source_address(port), port + BUS_PORT_OFFSET
        self._run(f"""
            table ip node{port} {{
                chain input {{
                    type filter hook input priority 0
                    meta l4proto icmp accept
                    ip saddr {own} tcp dport {port} accept
                    ip daddr {own} tcp sport {port} accept
                    th sport {bus_port} {action}
                    th dport {bus_port} {action}
                    ip saddr {own} {action}
                    ip daddr {own} {action}
                    ip saddr {_NODE_SOURCES} tcp dport {port} {action}
                    ip daddr {_NODE_SOURCES} tcp sport {port} {action}
                }}
            }}
        """)
        try:
            yield
        finally:
            self._run(f"delete table ip node{port}")

    def _run(self, script: str) -> None:
        result = subprocess.run([self._program, "-f", "-"], input=script, capture_output=True, text=True, check=False)
        if result.returncode:
            raise OperatorError(f"nft failed: {result.stderr.strip()}")
