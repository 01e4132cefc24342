"""Command handlers that run a module's function, and keep replicas identical whatever it does."""

import errno

from ..execution.client import Client
from ..execution.command import Command
from ..execution.dispatch.partial_writes import journal_written_keys
from ..host.internal_errors import report
from ..protocol.errors import TEMPORARY_CODES, CommandError, InternalError, MissingDependencyError
from .replies import encode_reply
from .services import ModuleHandler, Services
from .signature import Signature


def replicating_effects(signature: Signature) -> ModuleHandler:
    """Return a handler whose function journals each change that it makes. They form one transaction."""

    def run(services: Services, client: Client, args: list[bytes]) -> bytes:
        keyspace, journal = client.db.keyspace, client.context.journal
        dirty = keyspace.dirty
        journal.begin()
        try:
            result = signature.call(services, client, args)
            return (
                reply_to_exception(client, result)
                if isinstance(result, CommandError)
                else encode_reply(result, client.resp)
            )
        except BaseException as error:  # Even `sys.exit` in a module must not stop the node.
            return reply_to_exception(client, error)
        finally:
            journal.commit()
            if keyspace.dirty != dirty:
                client.propagate_as()

    return run


def in_place(signature: Signature) -> ModuleHandler:
    """Return a handler that is journaled as it was sent, like a built-in command, unless it fails halfway."""
    call = signature.call

    def run(services: Services, client: Client, args: list[bytes]) -> bytes:
        dirty = client.db.keyspace.dirty
        try:
            result = call(services, client, args)
            if not isinstance(result, CommandError):
                return encode_reply(result, client.resp)
        except BaseException as error:
            return _fail_in_place(client, args, error, dirty)
        return _fail_in_place(client, args, result, dirty)

    return run


def _fail_in_place(client: Client, args: list[bytes], error: BaseException, dirty: int) -> bytes:
    assert client.command is not None
    if client.command.is_write and (not isinstance(error, CommandError) or client.db.keyspace.dirty != dirty):
        journal = client.context.journal
        journal.begin()
        if client.propagated and not client.silent:  # These may have changed linked keys.
            journal.append_all(client.db.index, client.propagated)
        journal_written_keys(client, client.command, args)
        journal.commit()
    return reply_to_exception(client, error)


def reply_to_exception(client: Client, error: BaseException) -> bytes:
    """Return an error reply. It is not raised, because the dispatcher assumes that a failed command had no effect."""
    assert client.command is not None
    return client.dispatcher.fail(client.command, to_command_error(client.command, error))


def to_command_error(command: Command, error: BaseException) -> CommandError:
    """Convert what a module has raised to an error that no client retries. Report it if it is a bug."""
    if isinstance(error, OSError) and error.errno in (errno.EMFILE, errno.ENFILE):  # As in an import on first use.
        return MissingDependencyError(f"'{command.name}' needs a free file descriptor. Raise the open-file limit")
    if not isinstance(error, CommandError):
        report(f"the command {command.name} of the module {command.module}", error)
        return InternalError(f"'{command.name}' raised {type(error).__name__}")
    error.__traceback__ = None  # A shared error object would otherwise accumulate frames.
    return CommandError(str(error)) if str(error).partition(" ")[0] in TEMPORARY_CODES else error
