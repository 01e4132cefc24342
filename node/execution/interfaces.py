"""What a `Client` refers to in the packages above. The implementing classes document the methods."""

from collections.abc import Callable
from dataclasses import dataclass
from enum import IntEnum
from typing import TYPE_CHECKING, Any, Protocol

from ..protocol.errors import CommandError, RedirectError
from ..storage.keyspace.database import Database
from .command import Command

if TYPE_CHECKING:
    from .blocking import Blocking
    from .client import BlockedState, Client
    from .connection import Connection


class OutputLimiter(Protocol):
    """Applies client-output-buffer-limit. See `output_limits`."""

    def reply_max_bytes(self, client: Client) -> int: ...
    def admit_reply(self, client: Client, size_bytes: int) -> None: ...
    def check(self, connection: Connection, coming_bytes: int = 0) -> bool: ...
    def disconnect(self, connection: Connection) -> None: ...


class Executor(Protocol):
    """Checks, runs and counts commands. See `dispatch.dispatcher`."""

    blocking: Blocking
    caller: Client | None
    output_limits: OutputLimiter
    router: Router | None

    def check_admission(self, client: Client, command: Command, args: list[bytes]) -> CommandError | None: ...
    def check_permissions(
        self, client: Client, command: Command, args: list[bytes], *, queued: bool = False
    ) -> CommandError | None: ...
    def admit_growth(self, client: Client, size_bytes: int, more_bytes: int) -> None: ...
    def run(self, client: Client, commands: list[list[bytes]]) -> int: ...
    def call(self, client: Client, command: Command, args: list[bytes]) -> bytes: ...
    def execute(self, client: Client, command: Command, args: list[bytes]) -> bytes: ...
    def run_again(self, client: Client, command: Command, args: list[bytes]) -> bytes: ...
    def filter_reply(self, client: Client, args: list[bytes], reply: bytes) -> bytes: ...
    def fail(self, command: Command, error: CommandError) -> bytes: ...
    def count_error(self, code: str) -> None: ...
    def count_unblocked(
        self, client: Client, blocked: BlockedState, took_ns: int = 0, reply_bytes: int = 0
    ) -> None: ...


class Router(Protocol):
    """Decides whether a command may run on this node of a cluster."""

    @property
    def served_slots(self) -> int:
        """The bitmap of the slots whose keys are all here and may be used now."""

    def update_replicated_slots(self) -> None:
        """Handle a CLUSTER SETSLOT entry that has been replayed."""

    def served_in(self, database: Database) -> bytearray:
        """Return a live array with a 1 for each slot in which single-key commands may run without `redirect`."""

    def redirect(self, client: Client, command: Command, args: list[bytes]) -> RedirectError | None:
        """Return the MOVED, ASK, TRYAGAIN, CROSSSLOT or CLUSTERDOWN error, or None if the command may run.

        For EXEC, this covers the keys of all queued commands.
        """


class Reason(IntEnum):
    """Why access was denied. If several selectors deny it, the highest value is reported."""

    DATABASE = 0
    COMMAND = 1
    KEY = 2
    AUTH = 3
    CHANNEL = 4
    TLS_CERT = 5


Denial = tuple[Reason, int]
"""The reason and the position of the offending argument, or 0 for the command itself."""

Patterns = tuple[bytes, ...] | None
"""Key patterns of which one must match, or None to allow any key. Only `*` and `?` are special."""

Action = Callable[["Client", Command, list[bytes]], bytes]


@dataclass(frozen=True, slots=True)
class Permit:
    """Admits one command for a user, in one database and with one set of client flags.

    Attributes:
        action: What to do instead of calling the command.
        check_mask: The permit is suspended while an admission check has one of these bits.
        patterns: Each key must match one of them.
        is_routed: Whether the keys must be in one slot that this node serves.
    """

    command: Command
    action: Action | None
    check_mask: int
    patterns: Patterns
    is_routed: bool


class Principal(Protocol):
    """The user that a client acts as, and what it may do. See `acl.user`."""

    name: bytes
    is_unrestricted: bool
    reads_all_data: bool
    permissions_id: object
    permits: dict[int, dict[bytes, Permit]]

    def credentials_digest(self) -> bytes: ...
    def rules_digest(self) -> bytes: ...
    def denial(self, command: Command, args: list[bytes], database: int) -> Denial | None: ...
    def reads_every_key(self, command: Command, args: list[bytes], database: int) -> bool: ...
    def allows_keys(
        self, command: Command, args: list[bytes], database: int, name: bytes | None, *, is_prefix: bool, write: bool
    ) -> bool: ...
    def includes(self, other: Any) -> bool: ...
    def can_read(self, key: bytes, database: int) -> bool: ...
    def is_granted(self, name: bytes) -> bool: ...
    def allows_any_command(self, *names: bytes) -> bool: ...
    def sufficient_patterns(self, command: Command, database: int) -> Patterns: ...


class Proof(Protocol):
    """What a client has logged in with. See `acl.login`."""

    @property
    def is_valid(self) -> bool: ...


class TrackingTable(Protocol):
    """Sends the invalidations of client-side caching. See `pubsub.tracking`."""

    def send_broadcasts(self) -> None: ...
    def restart(self, client: Client) -> None: ...


class ReplicaFeed(Protocol):
    """Sends the replication stream to the clients that are replicas. See `replication.primary`."""

    def count_limited_bytes(self, client: Client) -> int: ...
    def on_drained(self, client: Client) -> None: ...
    def on_unexpected_reply(self, client: Client, args: list[bytes], reply: bytes) -> None: ...


class RunningScript(Protocol):
    """The script whose calls a client makes."""

    caller: Client | None
    args: list[bytes]
    allows_oom: bool


class GatewayFrontend(Protocol):
    """The session of a gateway's client. See `gateway.frontend`."""

    def is_running_through(self, client: Client) -> bool: ...
    def push(self, message: bytes) -> None: ...
    def on_unblocked(self, reply: bytes) -> None: ...
    def on_login(self, password: bytes) -> None: ...


class GatewayBackend(Protocol):
    """This node's end of a gateway's connection. See `gateway.backend`."""

    covered_slots: int | None

    def push(self, message: bytes) -> None: ...
    def invalidate(self, keys: bytes | None) -> None: ...
    def check_scope(self, command: Command) -> RedirectError | None: ...
    def hand_back(self, error: CommandError) -> bool: ...
    def reroute_blocked(self, blocked: BlockedState) -> None: ...
    def on_slots_lost(self, slots: int) -> None: ...
