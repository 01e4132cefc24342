"""The places in a node at which the oracle looks. They only read, and take no virtual time."""

from collections import defaultdict
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from pyredis_cluster.gossip.core import ClusterCore
from pyredis_cluster.gossip.model.messages import Kind, Message
from pyredis_cluster.gossip.model.sync_set import unpack_sync_set
from pyredis_cluster.gossip.state.outbox import Outbox
from pyredis_cluster.node.execution.blocking import Blocking
from pyredis_cluster.node.execution.client import Client
from pyredis_cluster.node.execution.dispatch.dispatcher import Dispatcher
from pyredis_cluster.node.execution.dispatch.replay import Replayer
from pyredis_cluster.node.execution.memory.eviction import Eviction
from pyredis_cluster.node.networking.reactor import Reactor
from pyredis_cluster.node.persistence.aof.manager import AppendOnlyFile
from pyredis_cluster.node.persistence.aof.writer import AofWriter
from pyredis_cluster.node.replication.primary_link import PrimaryLink
from pyredis_cluster.node.replication.replication import Replication
from pyredis_cluster.node.storage.journal.journal import Journal
from pyredis_cluster.node.storage.keyspace.database import Database

from ..edits import intercept
from .copies import Call, Copy, Report
from .lookups import Lookups

if TYPE_CHECKING:
    from .truth import Truth

Original = Callable[..., Any]


class Probes:
    """Wraps methods of the node's classes, for the rest of this process."""

    def __init__(self, truth: Truth) -> None:
        self._truth = truth
        self._reports: dict[tuple[str, int, int], Report] = {}
        self._calls = defaultdict[Copy, list[Call]](list)
        """The commands that the running transaction or script has called."""
        for name in ("get_raw", "exists", "remove"):
            self._wrap(Database, name, self._touch)
        for name in ("put", "mark_modified"):
            self._wrap(Database, name, self._modify)
        for name in ("keys", "scan", "random_key"):
            self._wrap(Database, name, self._iterate)
        self._wrap(Database, "swap_contents", self._swap)
        self._wrap(Dispatcher, "call", self._call)
        self._wrap(Blocking, "complete", self._complete)
        self._wrap(Replayer, "apply", self._apply)
        self._wrap(Replication, "on_snapshot_loaded", self._replace_data)
        self._wrap(Journal, "append", self._observe_after)  # Expiry, eviction and purges are no commands.
        self._wrap(Eviction, "evict", self._evict)
        self._wrap(Reactor, "_flush", self._observe_after)
        self._wrap(Reactor, "_before_send", self._write_aof)
        self._wrap(AppendOnlyFile, "next_file", self._write_aof)
        self._wrap(AofWriter, "write", self._write_aof)
        self._wrap(AofWriter, "sync", self._write_aof)  # The rest of the barrier may add entries to the journal.
        self._wrap(AofWriter, "poll_sync", self._poll_sync)
        self._wrap(PrimaryLink, "_send_ack", self._send_ack)
        self._wrap(ClusterCore, "tick", self._observe_before)
        self._wrap(ClusterCore, "receive", self._receive)
        self._wrap(Outbox, "_send", self._send)

    def _wrap(self, owner: type, name: str, probe: Callable[..., Any]) -> None:
        find_copy = self._truth.find_running_copy

        def around(original: Original, *args: Any) -> Any:
            return original(*args) if (copy := find_copy()) is None else probe(copy, original, *args)

        intercept(owner, name, around)

    @staticmethod
    def _touch(copy: Copy, original: Original, database: Database, key: bytes, *args: Any) -> Any:
        if database.keyspace is copy.data.keyspace:  # A replica loads a snapshot into another one.
            copy.reader.touched.add((database, key))
            if copy.depth:
                copy.lookups.keys.add((database.index, key))
        return original(database, key, *args)

    def _modify(self, copy: Copy, original: Original, *args: Any) -> Any:
        copy.lookups.reveals_all |= copy.depth > 0
        return self._touch(copy, original, *args)

    @staticmethod
    def _iterate(copy: Copy, original: Original, *args: Any) -> Any:
        copy.lookups.reveals_all |= copy.depth > 0
        return original(*args)

    @staticmethod
    def _swap(copy: Copy, original: Original, *databases: Database) -> None:
        """Follow each SWAPDB, because a replica may apply two before it is read again."""
        original(*databases)
        copy.reader.touch_all(each for each in databases if each.keyspace is copy.data.keyspace)

    def _observe_before(self, copy: Copy, original: Original, *args: Any) -> None:
        self._truth.observe(copy)
        original(*args)

    def _observe_after(self, copy: Copy, original: Original, *args: Any) -> None:
        original(*args)
        self._truth.observe(copy)

    def _write_aof(self, copy: Copy, original: Original, *args: Any) -> Any:
        result = original(*args)
        self._truth.on_aof_written(copy)
        return result

    def _poll_sync(self, copy: Copy, original: Original, writer: AofWriter, *args: Any) -> Any:
        if has_finished := original(writer, *args):
            self._truth.on_fsync_finished(copy, writer)
        return has_finished

    def _send_ack(self, copy: Copy, original: Original, link: PrimaryLink, offset: int) -> None:
        self._truth.on_ack(copy, offset)
        original(link, offset)

    def _run_atomically(self, copy: Copy, original: Original, *args: Any) -> Any:
        self._truth.observe(copy)
        copy.depth += 1
        try:
            return original(*args)
        finally:
            copy.depth -= 1

    def _call(self, copy: Copy, original: Original, *args: Any) -> Any:
        _, client, command, words = args
        database, is_nested = client.db.index, copy.depth > 0
        watched = [*client.watch.keys] if client.watch else []
        if not is_nested:
            self._calls[copy], copy.lookups = [], Lookups()
        reply = original(*args) if is_nested else self._run_atomically(copy, original, *args)
        call = Call(client, command, words, reply)
        if not call.is_replayed and (call.uses_data or not is_nested):
            copy.lookups.keys.update((database, key) for key in call.keys)
            copy.lookups.reveals_all |= call.uses_data and not call.keys
        if call.has_failed_watch:
            copy.lookups.keys.update((each.index, key) for each, key in watched)
        if is_nested:
            self._calls[copy].append(call)
        else:
            self._truth.on_command(copy, call, self._calls[copy])
        return reply

    def _evict(self, copy: Copy, original: Original, *args: Any) -> Any:
        """Observe each eviction that precedes a command. Those are no part of it, so a replica may have only some."""
        depth, copy.depth = copy.depth, copy.depth if self._calls[copy] else 0
        try:
            return original(*args)
        finally:
            copy.depth = depth

    def _complete(self, copy: Copy, original: Original, blocking: Blocking, client: Client, reply: bytes) -> None:
        if client.blocked is not None and not copy.depth:
            self._truth.check_wait(copy, Call(client, client.blocked.command, [], reply))
        original(blocking, client, reply)

    def _apply(self, copy: Copy, original: Original, *args: Any) -> None:
        changes = copy.data.keyspace.dirty
        self._run_atomically(copy, original, *args)
        self._truth.observe(copy)
        if copy.data.keyspace.dirty != changes:
            self._truth.on_writes_replayed(copy)

    def _replace_data(self, copy: Copy, original: Original, *args: Any) -> None:
        self._truth.observe(copy)
        before = copy.candidates if copy.content else ()
        self._run_atomically(copy, original, *args)
        self._truth.on_full_sync(copy, before)

    def _send(self, copy: Copy, original: Original, outbox: Any, *args: Any) -> None:
        original(outbox, *args)
        if (message := outbox._sends[-1].message).copy is not None:
            self._truth.observe_data(copy)
            self._reports[message.sender, message.boot, message.sequence] = copy.report()
        if message.kind == Kind.SYNC_PROPOSE:
            self._truth.on_proposed(copy, unpack_sync_set(message.body[0]))

    def _receive(self, copy: Copy, original: Original, core: ClusterCore, message: Message, *args: Any) -> None:
        self._observe_before(copy, original, core, message, *args)
        sender = core.nodes.get(message.sender)
        if message.copy and sender and sender.copy is message.copy:  # The datagram was not dropped or overtaken.
            # A node that is still starting has no report, but its datagram replaces that of its previous process.
            copy.reports[sender.id] = self._reports.get((message.sender, message.boot, message.sequence))
