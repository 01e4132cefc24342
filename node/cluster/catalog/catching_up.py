"""Keep users who have been revoked meanwhile away from a node that has restarted, or knows that it is behind."""

from typing import Final

from ...execution.acl.users import Users
from ...execution.admission import Admission, AdmissionChecks
from ...execution.blocking import Blocking
from ...execution.client import CLIENT_PRIMARY, Client
from ...execution.command import CHECK_ANY, Command
from ...execution.pausing import PausePurpose
from ...networking.reactor import Reactor
from ...protocol.errors import CommandError
from ..driver import CoreDriver

PAUSE_MS: Final = 1000
"""How long a restarted node holds back all commands, including AUTH. It usually hears from a majority much sooner."""
_ALSO_SHOW_DATA: Final = ("sync", "psync", "monitor", "cluster|getkeysinslot", "clusterscan")
_CATCHING_UP: Final = CommandError(
    "This node has not caught up with the cluster's catalog. If that lasts, run `pyredis-cluster check`", "CLUSTERDOWN"
)


class CatchingUp:
    """The admission check. Call `update` after each input to the core."""

    def __init__(
        self, driver: CoreDriver, users: Users, *, admission: AdmissionChecks, blocking: Blocking, reactor: Reactor
    ) -> None:
        self._blocking = blocking
        self._reactor = reactor
        self._health = driver.core.health
        self._admission = admission
        has_access_control = users.default.needs_password or not users.default.is_unrestricted or len([*users]) > 1
        self._is_starting = has_access_control and not self._health.confirmed
        if self._is_starting:
            blocking.pause(PausePurpose.CATALOG, int(driver.now_ms()) + PAUSE_MS, writes_only=False)

    def update(self) -> None:
        health, blocking = self._health, self._blocking
        self._is_starting &= health.is_catching_up or not health.confirmed
        may_be_behind = self._is_starting or health.is_catching_up
        self._admission.toggle(Admission.CATALOG, CHECK_ANY, self._reject, on=may_be_behind)
        if blocking.pauses.active and (health.is_isolated or not self._is_starting) and self._is_paused:
            self._reactor.continue_later(self)

    def on_time_slice(self) -> None:
        self._blocking.unpause(PausePurpose.CATALOG)

    @property
    def _is_paused(self) -> bool:
        return self._blocking.pauses.has(PausePurpose.CATALOG)

    def _reject(self, client: Client, command: Command, args: list[bytes]) -> CommandError | None:
        uses_data = command.is_data_command or command.name in _ALSO_SHOW_DATA
        # Without a majority, an operator may have to flush and reset this node.
        is_operator = self._health.is_isolated and client.user.allows_any_command(b"cluster|reset")
        is_exempt = is_operator or self._is_paused or client.flags & CLIENT_PRIMARY  # A paused command returns here.
        return _CATCHING_UP if uses_data and not is_exempt else None
