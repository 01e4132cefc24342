"""The `pyredis-gateway` process behind `LocalCluster.gateway_url`, which outlives any node."""

from contextlib import suppress

from pyredis_cluster.node.host import log_texts

from .._util.files import write_atomically
from ..admin.connections import Access, AdminConnection
from ..admin.plan import Address
from ..admin.waiting import wait_for
from ..errors import LaunchError, OperatorError
from ..local import processes
from ..local.config_file import format_config
from ..local.directory import CONFIG_NAME, LOG_NAME
from ..local.startup import START_TIMEOUT_S
from .workspace import get_workspace

_LOG_TAIL_LINES = 12


class Gateway:
    """A relay on `address` to the gateway of whichever node is running.

    The constructor starts it with the given redis.conf directives, or raises OperatorError.
    """

    def __init__(self, address: Address, access: Access, directives: list[tuple[str, str]]) -> None:
        self.address = address
        self._access = access
        workspace = get_workspace()
        directory = workspace.new_path()
        directory.mkdir(0o700)
        self._log_path = directory / LOG_NAME
        listening = [("port", "0"), ("bind", address.host), ("gateway-port", str(address.port))]
        write_atomically(directory / CONFIG_NAME, format_config([*listening, ("save", "''"), *directives]))
        self.process = workspace.forks.spawn([str(directory / CONFIG_NAME)], self._log_path)
        try:
            wait_for(self._describe_unready, START_TIMEOUT_S)
        except BaseException:
            self.stop()
            raise

    def _describe_unready(self) -> str | None:
        log = processes.log_tail(self._log_path, _LOG_TAIL_LINES)
        if not processes.is_alive(self.process):
            raise LaunchError(f"the gateway exited during start-up. End of its log:\n{log}")
        return None if log_texts.READY in log else f"the gateway on {self.address} is not ready"

    def catch_up(self) -> None:
        """Make a round trip, after which the gateway has closed its connections to the nodes that have exited.

        Otherwise a test's next write could be sent to such a node, and its client would be disconnected.
        """
        with suppress(OperatorError), AdminConnection(self.address, self._access) as connection:
            connection.call("QUIT")

    def stop(self) -> None:
        """Kill the process."""
        processes.kill([self.process])
