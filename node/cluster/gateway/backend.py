"""The node's end of a gateway's upstream connection.

Commands run through the ordinary dispatcher, as the gateway client's user. When one is rejected because it belongs on
another node, the rest of its batch is skipped, so the gateway can resend from that point without reordering anything.

Any client can open such a connection. Control commands must therefore allow nothing that its user could not do anyway.
"""

from typing import Final

import msgpack
from pyredis_cluster.gossip.model import slot_set
from pyredis_cluster.gossip.model.errors import Dropped

from ...execution.acl.auth import login_delay_ms
from ...execution.acl.users import Users
from ...execution.client import (
    CLIENT_ASKING,
    CLIENT_BLOCKED,
    CLIENT_CACHING,
    CLIENT_CLOSING,
    CLIENT_MULTI,
    CLIENT_SCOPED,
    CLIENT_TRUSTED,
    BlockedState,
    Client,
    Transaction,
)
from ...execution.client_info import check_client_name
from ...execution.command import NO_MULTI, Command
from ...execution.connection import Connection
from ...execution.dispatch.dispatcher import SUBSCRIPTION_COMMANDS, Dispatcher
from ...execution.interfaces import Proof
from ...execution.pausing import PausePurpose
from ...execution.pubsub.channels import PubSub
from ...host.system import HOST
from ...protocol.errors import TEMPORARY_CODES, CommandError, RedirectError, SyntaxError_
from ...protocol.reply import LARGE_REPLY_BYTES, NO_REPLY, OK, RESP2, RESP3
from ...storage.keyspace.watch import Watch
from ..cluster import Cluster
from . import identity
from .protocol import BOUNDARY_BYTES, CONTROL, Args, Frame, Rejection, control, encode_frame
from .routes import can_use_undeclared_keys

STATE_COMMANDS: Final = SUBSCRIPTION_COMMANDS | {
    *("select", "reset", "monitor", "client|tracking", "client|no-touch", "client|no-evict", "client|no-listeners")
}
"""Commands that the gateway repeats on its upstream connections to copy a client's state."""

_END: Final = control(b"END")
_BATCH_FLAGS: Final = CLIENT_ASKING | CLIENT_CACHING | CLIENT_MULTI | CLIENT_SCOPED
_NOT_SERVED: Final = RedirectError("The data is moving to another node", "TRYAGAIN")
_RULES_DIFFER: Final = RedirectError("The user's permissions differ between nodes. See `acl check`.", "TRYAGAIN")


class Backend:
    """Runs the batches of one upstream connection. `voucher` is the gateway's login, if it logged in as a node."""

    def __init__(
        self,
        dispatcher: Dispatcher,
        connection: Connection,
        cluster: Cluster,
        users: Users,
        pubsub: PubSub,
        *,
        voucher: Proof | None,
    ) -> None:
        self.boundary = HOST.random_bytes(BOUNDARY_BYTES)
        self._connection = connection
        self._client = connection.client
        self._context = connection.client.context
        self._blocking = connection.client.blocking
        self._dispatcher = dispatcher
        self._cluster = cluster
        self._users = users
        self._pubsub = pubsub
        self._voucher = voucher
        self._done = encode_frame(self.boundary, Frame.DONE)
        self._lost_slots = slot_set.mask_of(self._cluster.core.slot_map.migrating)
        # The rest describes the current batch. All sets of slots are bitmaps.
        self.covered_slots: int | None = None
        """The slots that a keyspace-wide command may see."""
        self._required_slots = self._wanted_slots = self._written_slots = 0
        self._is_dry_run = self._rules_differ = False
        self._rejection: Rejection | None = None
        self._skipped = 0

    @property
    def _is_trusted(self) -> bool:
        return self._voucher is not None and self._voucher.is_valid

    def run(self, client: Client, commands: list[Args]) -> int:
        """Run commands until the client blocks, closes or has much output, and return how many were consumed."""
        names = [args[0] for args in commands]
        names.append(CONTROL)
        done, count = 0, len(commands)
        while done < count and not client.flags & CLIENT_CLOSING:
            if commands[done] == _END:
                self._end_batch()
                done += 1
            elif names[done] == CONTROL:
                self._run_control(commands[done][1:])
                done += 1
            else:
                done += self._run_commands(commands[done : names.index(CONTROL, done)])
                if client.flags & CLIENT_CLOSING:
                    self._send(Frame.CLOSING)  # END may not have been read yet, and now never will be.
                elif client.blocked is not None:
                    # The short pauses of migrations and failovers do not count as blocking, nor does a fan-out.
                    is_short = client.blocked.kind in ("pause", "deferred")
                    if not is_short or self._blocking.pauses.has(PausePurpose.CLIENT):
                        self._send(Frame.BLOCKED)
                    break
                elif self._connection.unsent_bytes >= LARGE_REPLY_BYTES:
                    self._send(Frame.PROGRESS)
                    break
        return done

    def _run_commands(self, commands: list[Args]) -> int:
        if self._rejection is not None:
            self._skipped += len(commands)
            return len(commands)
        if self._is_dry_run:
            self._connection.push(self._dry_run(commands[0]))
            done = 1
        else:
            done = self._dispatcher.run(self._client, commands)
        if self._skipped:
            self._client.flags &= ~CLIENT_BLOCKED
        return done

    def _dry_run(self, args: Args) -> bytes:
        try:
            command = self._resolve(args)
        except CommandError as error:
            return error.encode()
        rejection = self._dispatcher.check_admission(self._client, command, args)
        return OK if rejection is None else self._dispatcher.reject(self._client, command, rejection)

    def _end_batch(self) -> None:
        if self._rejection is not None:
            self._send(Frame.REJECTED, msgpack.packb(self._rejection._replace(skipped=self._skipped)))
        elif self.covered_slots:
            self._send(Frame.DONE, slot_set.encode(self.covered_slots))
        else:
            self._connection.push(self._done)
        self._client.flags &= ~_BATCH_FLAGS
        self._client.transaction = None  # Watches stay, because a rejected EXEC may be sent again.
        self._required_slots = self._wanted_slots = self._written_slots = self._skipped = 0
        self._rejection = self.covered_slots = None
        self._is_dry_run = self._rules_differ = False

    def _send(self, kind: bytes, payload: bytes = b"") -> None:
        self._client.send_between_replies(encode_frame(self.boundary, kind, payload))

    # Control commands

    def _run_control(self, words: Args) -> None:
        try:
            self._apply_control(words)
        except (CommandError, Dropped) as error:
            self._send(Frame.DENIED, str(error).encode(errors="replace"))
            self._connection.finish("gateway control command failed")

    def _apply_control(self, words: Args) -> None:
        client = self._client
        match words:
            # These last until END.
            case [b"QUEUE", *args] if args and client.transaction is not None:
                self._queue(client.transaction, args)
            case [b"MULTI"]:
                if not self._is_trusted:
                    self._authorize(self._context.table.original[b"multi"], words)
                client.begin_transaction()
            case [b"ASKING"]:
                client.flags |= CLIENT_ASKING
            case [b"CACHING"]:
                client.flags |= CLIENT_CACHING
            case [b"DRYRUN"]:
                self._is_dry_run = True
            case [b"SCOPE", required, wanted]:
                # Run only on a primary that serves all of `required`, and cover as much of `wanted` as it serves.
                self._required_slots, self._wanted_slots = slot_set.decode(required), slot_set.decode(wanted)
                client.flags |= CLIENT_SCOPED
            case [b"WRITTEN", slots]:
                # Run only on a primary that has kept these slots since the connection was opened.
                self._written_slots = slot_set.decode(slots)
                client.flags |= CLIENT_SCOPED
            case [b"RULES", rules]:
                # Use undeclared keys, which the gateway cannot check, only if the user has the same permissions here.
                self._rules_differ = rules != client.user.rules_digest()
                client.flags |= CLIENT_SCOPED if self._rules_differ else 0
            # These change the connection.
            case [b"UNWATCH"]:
                client.drop_watches()
            case [b"FAILWATCH"]:
                client.watch = client.watch or Watch()
                client.watch.failed = True
            case [b"HELLO", version, name]:
                check_client_name(name)
                client.resp, client.name = RESP3 if version == b"3" else RESP2, name
            case [b"LOGIN", name, password, digest]:
                self._log_in(name, password, digest)
            case [b"STATE", rules, *args] if args:
                command = self._resolve(args)
                if command.name not in STATE_COMMANDS:
                    raise SyntaxError_
                # The permission may have been revoked since. Skip the check for a trusted gateway with the same rules.
                if not self._is_trusted or rules != client.user.rules_digest():
                    self._authorize(command, args)
                command.function(client, args)
            case [b"RESTORED"]:
                self._send(Frame.RESTORED, b"%d" % self._cluster.core.myself.serves_slots)
            case _:
                raise SyntaxError_

    def _queue(self, transaction: Transaction, args: Args) -> None:
        """Queue a command that the gateway has accepted. EXEC checks its permissions."""
        try:
            command = self._resolve(args)
        except CommandError:  # The gateway's node may have a module that this one lacks.
            transaction.aborted = True
            return
        if "no_multi" in command.flags or command.name in NO_MULTI:
            raise SyntaxError_
        self._client.queue(command, args)

    def _resolve(self, args: Args) -> Command:
        command = self._context.table.resolve(args)
        if not command.takes(len(args)):
            raise command.arity_error()
        return command

    def _authorize(self, command: Command, args: Args) -> None:
        if not self._client.authenticated and "no_auth" not in command.flags:
            raise CommandError("Authentication required.", "NOAUTH")
        if (denial := self._dispatcher.check_permissions(self._client, command, args)) is not None:
            raise denial

    def _log_in(self, name: bytes, password: bytes, digest: bytes) -> None:
        client = self._client
        if identity.needs_password(self._users, name, digest, self._voucher) and login_delay_ms(
            self._users, client, name
        ):
            raise CommandError("Too many failed logins, try again later")
        client.command = self._context.table.original[b"auth"]
        identity.switch_to(self._users, client, name, password, digest, voucher=self._voucher)

    # Routing

    def check_scope(self, command: Command) -> RedirectError | None:
        """Apply the routing rules that go beyond a command's declared keys."""
        client, required = self._client, self._required_slots
        queued = client.transaction.commands if client.transaction is not None else ()
        if can_use_undeclared_keys(command) or any(can_use_undeclared_keys(each) for each, _ in queued):
            if self._rules_differ:
                return _RULES_DIFFER
            if client.db.pinned_slot is not None:
                required |= 1 << client.db.pinned_slot
        if not required and not client.flags & CLIENT_SCOPED:
            return None
        served = self._cluster.router.served_slots
        if self._context.state.is_replica or required & ~served or self._written_slots & self._lost_slots:
            return _NOT_SERVED
        self.covered_slots = self._wanted_slots & served
        return None

    def hand_back(self, error: CommandError) -> bool:
        """Return a command that failed its admission check to the gateway, if it may succeed elsewhere or later.

        Returns:
            False if the error is final and should be sent as the reply.
        """
        if error.code not in TEMPORARY_CODES:
            return False
        client, blocked = self._client, self._client.blocked
        resume_args = (
            _resume_args(blocked, self._context.clock.monotonic_ms) if blocked is not None and blocked.keys else None
        )
        self._rejection = Rejection(1, error.code, error.message, self._redirect_for(error), resume_args)
        self._skipped = 1
        if blocked is None:
            client.flags |= CLIENT_BLOCKED  # Stops the dispatcher. `_run_commands` clears it.
        else:
            self._blocking.complete(client, NO_REPLY)
        return True

    def _redirect_for(self, error: CommandError) -> str:
        core = self._cluster.core
        if not isinstance(error, RedirectError) or error.code not in ("MOVED", "ASK"):
            return core.myself.primary_id
        slot = int(error.message.partition(" ")[0])
        node = core.slot_map.migrating[slot] if error.code == "ASK" else core.slot_map.owners[slot]
        return "" if node is None else node.id

    def reroute_blocked(self, blocked: BlockedState) -> None:
        """Hand back a blocked command that no longer belongs here after a topology change."""
        if blocked.keys or blocked.command.name in ("wait", "waitaof"):
            error = self._cluster.router.redirect(self._client, blocked.command, blocked.args)
            if error is not None:
                self.hand_back(error)

    def on_slots_lost(self, slots: int) -> None:
        """Fail watches on keys whose changes this node no longer sees."""
        self._lost_slots |= slots
        watch = self._client.watch
        if watch is not None and any(slots >> database.slot_of(key) & 1 for database, key in watch.keys):
            watch.failed = True

    # Pushes

    def push(self, message: bytes) -> None:
        """Forward a message if it originates here. The gateway listens to every node and must get each one once."""
        peers = self._pubsub.peers
        if not (peers is not None and peers.is_delivering) and not self._is_copying_data():
            self._send(Frame.PUSH, message)

    def _is_copying_data(self) -> bool:
        """Return whether the current change only repeats one that was made on another node."""
        caller = self._dispatcher.caller
        if caller is None or (self._context.keyspace.is_reclaiming and not self._context.state.is_replica):
            return False
        is_migrating = caller.command is not None and caller.command.name in ("migrate", "restore-asking")
        return is_migrating or bool(caller.flags & CLIENT_TRUSTED)

    def invalidate(self, keys: bytes | None) -> None:
        """Forward an invalidation. The gateway applies the client's protocol version and REDIRECT."""
        self._client.await_all_writes()
        self._send(Frame.INVALIDATE, keys or b"")


def _resume_args(blocked: BlockedState, now_ms: int) -> Args:
    """Return a blocked command's arguments with its timeout reduced to what is left."""
    args = [*blocked.args]
    if blocked.deadline_ms is None:
        return args
    left_ms = max(1, blocked.deadline_ms - now_ms)
    if blocked.command.group != "stream":
        args[1 if blocked.command.name in ("blmpop", "bzmpop") else -1] = b"%d.%03d" % divmod(left_ms, 1000)
        return args
    position = 1
    while (option := args[position].upper()) != b"STREAMS":
        if option == b"BLOCK":
            args[position + 1] = b"%d" % left_ms
        position += 3 if option == b"GROUP" else 1  # A group or consumer may be named like an option.
    return args
