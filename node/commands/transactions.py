"""Transactions: MULTI, EXEC, DISCARD, WATCH, UNWATCH (Redis: multi.c)."""

from collections.abc import Iterator

from ..execution.client import Client, Transaction
from ..execution.command import command, keys
from ..execution.dispatch.permits import find_permit
from ..persistence.aof.manager import AppendOnlyFile
from ..protocol.errors import READONLY, CommandError
from ..protocol.reply import LARGE_REPLY_BYTES, OK, array
from .components import aof_command

_NOT_DURABLE = CommandError("The append-only file is not ready after the promotion. Repeat the write later.")


@command("multi", arity=1, flags="noscript loading stale fast allow_busy", since="1.2.0", group="transactions")
def multi(client: Client, args: list[bytes]) -> bytes:
    """MULTI -> OK

    Starts a transaction.
    Complexity: O(1)
    """
    if client.transaction is not None:
        raise CommandError("MULTI calls can not be nested")
    client.begin_transaction()
    return OK


@command("discard", arity=1, flags="noscript loading stale fast allow_busy", since="2.0.0", group="transactions")
def discard(client: Client, args: list[bytes]) -> bytes:
    """DISCARD -> OK

    Discards a transaction.
    Complexity: O(N), when N is the number of queued commands
    """
    if client.transaction is None:
        raise CommandError("DISCARD without MULTI")
    client.end_transaction()
    return OK


def _run_queued(append_only: AppendOnlyFile, client: Client, transaction: Transaction) -> Iterator[bytes]:
    """Run the queued commands, and journal them as one transaction in place of EXEC."""
    dispatcher = client.dispatcher
    journal = client.context.journal
    is_admitted, router, was_replica = True, None, journal.frozen
    if transaction.selections:
        client.db, transaction.selections = transaction.first_database, {}
    journal.begin()
    try:
        for queued, args in transaction.commands:
            if is_admitted and find_permit(client, args) is not None:
                yield dispatcher.call(client, queued, args)
                continue
            # The user's rules have changed, or this command may change the node's role or slots for all later ones.
            is_admitted = False
            denial = dispatcher.check_permissions(client, queued, args, queued=True)
            if denial is not None and queued.name == "select":
                router = dispatcher.router  # The next commands were routed for another database.
            elif denial is None and router is not None:
                denial = router.redirect(client, queued, args)
            if denial is None and queued.may_write and journal.frozen is not was_replica:
                denial = READONLY if journal.frozen else _NOT_DURABLE if append_only.is_failing_to_sync else None
            if denial is None:
                yield dispatcher.call(client, queued, args)
                if queued.group == "cluster" and "admin" in queued.flags:
                    router = dispatcher.router
            else:
                dispatcher.count_error(denial.code)
                yield denial.encode()
    finally:
        journal.commit()


@aof_command("exec", arity=1, flags="noscript loading stale skip_slowlog", since="1.2.0", group="transactions")
def exec_(append_only: AppendOnlyFile, client: Client, args: list[bytes]) -> bytes:
    """EXEC -> array of replies | null

    Executes all commands in a transaction.
    Complexity: Depends on commands in the transaction
    """
    transaction = client.transaction
    if transaction is None:
        raise CommandError("EXEC without MULTI")
    replies, size_bytes, limits = [], 0, client.dispatcher.output_limits
    try:
        if transaction.aborted:
            raise CommandError("Transaction discarded because of previous errors.", "EXECABORT")
        if client.watch is not None:
            if client.watch.failed_or_expired():
                client.await_all_writes()
                return client.resp.null_array
            client.drop_watches()
        for reply in _run_queued(append_only, client, transaction):
            if (size_bytes := size_bytes + len(reply)) < LARGE_REPLY_BYTES or size_bytes <= limits.reply_max_bytes(
                client
            ):
                replies.append(reply)
            else:
                transaction.exceeds_output_limit = True
    finally:
        client.end_transaction()
    if not transaction.exceeds_output_limit:
        return array(replies)
    if client.connection is not None:
        limits.disconnect(client.connection)
    raise CommandError("the transaction has run, but its reply exceeds the output buffer limit")


@command("watch", arity=-2, flags="noscript loading stale fast allow_busy", keys=keys("RO"), since="2.2.0",
         group="transactions")  # fmt: skip
def watch(client: Client, args: list[bytes]) -> bytes:
    """WATCH key [key ...] -> OK

    Monitors changes to keys to determine the execution of a transaction.
    Complexity: O(1) for every key.
    """
    if client.transaction is not None:
        raise CommandError("WATCH inside MULTI is not allowed")
    if client.watch is None or not client.watch.failed:
        for key in args[1:]:
            client.set_watch(key)
    return OK


@command("unwatch", arity=1, flags="noscript loading stale fast allow_busy", since="2.2.0", group="transactions")
def unwatch(client: Client, args: list[bytes]) -> bytes:
    """UNWATCH -> OK

    Forgets about watched keys of a transaction.
    Complexity: O(1)
    """
    client.drop_watches()
    return OK
