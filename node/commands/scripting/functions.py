"""FCALL and the FUNCTION subcommands (Redis: functions.c)."""

from collections.abc import Container

from ...execution.client import CLIENT_MIGRATION, CLIENT_TRUSTED, Client
from ...execution.command import Command, command, numkeys
from ...protocol.arguments.glob import matcher
from ...protocol.arguments.options import Options, flag, option
from ...protocol.errors import CommandError, as_text, subcommand_error
from ...protocol.reply import OK, array, bulk, integer, simple
from ...scripting.functions import ENGINE, IMPORT_LIBRARY, Function, Library, Policy, parse_dump, parse_shebang
from ...scripting.scripting import Scripting
from ..components import script_command
from ..docs import container_help

GROUP = "scripting"
FLAGS = "noscript stale skip_monitor no_mandatory_keys"
ALL_SHARDS = ("request_policy:all_shards", "response_policy:all_succeeded")
FROM_EACH_SHARD = ("nondeterministic_output", "request_policy:all_shards", "response_policy:special")


def _effective_flags(scripting: Scripting, client: Client, command: Command, args: list[bytes]) -> Command:
    try:
        return scripting.with_effective_flags(command, scripting.functions.get(args[1]).flags)
    except CommandError:
        return command  # the handler reports the error


def _fcall(scripting: Scripting, client: Client, args: list[bytes], read_only: bool = False) -> bytes:
    function = scripting.functions.get(args[1])
    return scripting.calls.run(client, args, function.callback, function.name, function.flags, read_only, False)


@script_command("fcall", arity=-3, flags=f"{FLAGS} may_replicate", keys=numkeys("RW access update", 2), since="7.0.0",
                group=GROUP, effective_flags=_effective_flags)  # fmt: skip
def fcall(scripting: Scripting, client: Client, args: list[bytes]) -> bytes:
    """FCALL function numkeys [key [key ...]] [arg [arg ...]] -> what the function returns

    Invokes a function.
    Complexity: Depends on the function that is executed.
    """
    return _fcall(scripting, client, args)


@script_command("fcall_ro", arity=-3, flags=f"{FLAGS} readonly", keys=numkeys("RO access", 2), since="7.0.0",
                group=GROUP, effective_flags=_effective_flags)  # fmt: skip
def fcall_ro(scripting: Scripting, client: Client, args: list[bytes]) -> bytes:
    """FCALL_RO function numkeys [key [key ...]] [arg [arg ...]] -> what the function returns

    Invokes a read-only function.
    Complexity: Depends on the function that is executed.
    """
    return _fcall(scripting, client, args, read_only=True)


def _may_import(client: Client) -> bool:
    """Return whether the client may run CLUSTER IMPORTBATCH, as administrators and their tools may."""
    args = [b"CLUSTER", b"IMPORTBATCH", IMPORT_LIBRARY, b"", b"", b""]
    return client.user.denial(client.context.table.original[b"cluster|importbatch"], args, client.db.index) is None


def _protect_import_marker(client: Client, changed_names: Container[bytes]) -> None:
    """Raise NOPERM if a user who may not import is about to change the library that suspends expiry and eviction."""
    if IMPORT_LIBRARY in changed_names and not client.flags & CLIENT_TRUSTED and not _may_import(client):
        message = f"Only a user who may run CLUSTER IMPORTBATCH can change the library '{IMPORT_LIBRARY.decode()}'"
        raise CommandError(message, "NOPERM")


@script_command("function|load", arity=-3, flags="noscript write denyoom", since="7.0.0", group=GROUP, tips=ALL_SHARDS)
def function_load(scripting: Scripting, client: Client, args: list[bytes]) -> bytes:
    """FUNCTION LOAD [REPLACE] function-code -> the library's name

    Creates a library.
    Complexity: O(N) where N is the length of the library's code
    """
    for word in args[2:-1]:
        if word.lower() != b"replace":
            raise CommandError(f"Unknown option given: {as_text(word)}")
    functions = scripting.functions
    if client.flags & CLIENT_MIGRATION:
        if functions.adopt(args[-1]):
            client.db.keyspace.dirty += 1
            if functions.libraries[parse_shebang(args[-1])[0]].error:  # As the latest, it could displace another.
                client.propagate_as([b"FUNCTION", b"RESTORE", functions.dump(), b"FLUSH"])
        return OK
    _protect_import_marker(client, parse_shebang(args[-1])[:1])
    is_saved = client.flags & CLIENT_TRUSTED
    name = functions.load_saved(args[-1]) if is_saved else functions.load(args[-1], replace=len(args) > 3)
    client.db.keyspace.dirty += 1
    return bulk(name)


def _encode_function(client: Client, function: Function) -> bytes:
    resp = client.resp
    return resp.map(
        [
            bulk(b"name"),
            bulk(function.name),
            bulk(b"description"),
            resp.bulk_or_null(function.description),
            bulk(b"flags"),
            resp.set([simple(name) for name in function.flags.names]),
        ]
    )


def _encode_library(client: Client, library: Library, *, with_code: bool) -> bytes:
    functions = [_encode_function(client, function) for function in library.functions.values()]
    fields = [bulk(b"library_name"), bulk(library.name), bulk(b"engine"), bulk(ENGINE), bulk(b"functions")]
    code = [bulk(b"library_code"), bulk(library.code)] if with_code else []
    error = [bulk(b"error"), bulk(library.error.encode("utf-8", "surrogateescape"))] if library.error else []
    return client.resp.map([*fields, array(functions), *code, *error])


def _require_library_name(args: list[bytes], first: int) -> int:
    if first == len(args):
        raise CommandError("library name argument was not given")
    return 1


class _ListOptions(Options):
    library: bytes | None = option("LIBRARYNAME", bytes, None, takes=_require_library_name, once=True)
    with_code: bool = flag("WITHCODE", once=True)

    @classmethod
    def rejection(cls, word: bytes) -> CommandError:
        """Return an error that names the argument."""
        return CommandError(f"Unknown argument {as_text(word)}")


@script_command(
    "function|list", arity=-2, flags="noscript", since="7.0.0", group=GROUP, tips=("nondeterministic_output_order",)
)
def function_list(scripting: Scripting, client: Client, args: list[bytes]) -> bytes:
    """FUNCTION LIST [LIBRARYNAME library-name-pattern] [WITHCODE] -> array

    Returns information about all libraries.
    Complexity: O(N) where N is the number of functions
    """
    options = _ListOptions.parse(args, 2) if len(args) > 2 else _ListOptions()
    is_match = matcher(b"*" if options.library is None else options.library, nocase=True)
    return array(
        [
            _encode_library(client, library, with_code=options.with_code)
            for library in scripting.functions.libraries.values()
            if is_match(library.name)
        ]
    )


@script_command("function|dump", arity=2, flags="noscript", since="7.0.0", group=GROUP)
def function_dump(scripting: Scripting, client: Client, args: list[bytes]) -> bytes:
    """FUNCTION DUMP -> bulk

    Dumps all libraries into a serialized binary payload.
    Complexity: O(N) where N is the number of functions
    """
    return bulk(scripting.functions.dump())


@script_command(
    "function|restore", arity=-3, flags="noscript write denyoom", since="7.0.0", group=GROUP, tips=ALL_SHARDS
)
def function_restore(scripting: Scripting, client: Client, args: list[bytes]) -> bytes:
    """FUNCTION RESTORE serialized-value [FLUSH | APPEND | REPLACE] -> OK

    Restores all libraries from a payload.
    Complexity: O(N) where N is the number of functions on the payload
    """
    if len(args) > 4:
        raise subcommand_error(args)
    try:
        policy = Policy(args[3].lower()) if len(args) == 4 else Policy.APPEND
    except ValueError:
        raise CommandError("Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.") from None
    functions, codes = scripting.functions, parse_dump(args[2])
    flushed = functions.libraries if policy is Policy.FLUSH else ()
    _protect_import_marker(client, [*flushed, *(parse_shebang(code)[0] for code in codes)])
    if client.flags & CLIENT_TRUSTED:
        functions.restore_saved(codes, policy)
    else:  # Every start would try a failing library again, so an application cannot store one.
        functions.restore(codes, policy, may_disable=_may_import(client))
    client.db.keyspace.dirty += 1
    return OK


@script_command("function|delete", arity=3, flags="noscript write", since="7.0.0", group=GROUP, tips=ALL_SHARDS)
def function_delete(scripting: Scripting, client: Client, args: list[bytes]) -> bytes:
    """FUNCTION DELETE library-name -> OK

    Deletes a library and its functions.
    Complexity: O(1)
    """
    _protect_import_marker(client, args[2:])
    scripting.functions.delete(args[2])
    client.db.keyspace.dirty += 1
    return OK


@script_command("function|flush", arity=-2, flags="noscript write", since="7.0.0", group=GROUP, tips=ALL_SHARDS)
def function_flush(scripting: Scripting, client: Client, args: list[bytes]) -> bytes:
    """FUNCTION FLUSH [ASYNC | SYNC] -> OK

    Deletes all libraries and functions.
    Complexity: O(N) where N is the number of functions deleted
    """
    if len(args) > 3:
        raise subcommand_error(args)
    if len(args) == 3 and args[2].lower() not in (b"async", b"sync"):
        raise CommandError("FUNCTION FLUSH only supports SYNC|ASYNC option")
    functions = scripting.functions
    _protect_import_marker(client, functions.libraries)
    functions.flush()
    client.db.keyspace.dirty += 1
    return OK


@script_command(
    "function|kill",
    arity=2,
    flags="noscript allow_busy",
    since="7.0.0",
    group=GROUP,
    tips=("request_policy:all_shards", "response_policy:one_succeeded"),
)
def function_kill(scripting: Scripting, client: Client, args: list[bytes]) -> bytes:
    """FUNCTION KILL -> OK

    Terminates a function during execution.
    Complexity: O(1)
    """
    scripting.kill(scripting.calls)
    return OK


@script_command(
    "function|stats", arity=2, flags="noscript allow_busy", since="7.0.0", group=GROUP, tips=FROM_EACH_SHARD
)
def function_stats(scripting: Scripting, client: Client, args: list[bytes]) -> bytes:
    """FUNCTION STATS -> map

    Returns information about a function during execution.
    Complexity: O(1)
    """
    resp = client.resp
    running = scripting.running
    if running is scripting.evals:
        raise running.busy_error
    shown = resp.null
    if running is not None:
        # The keys and arguments of another user's call may be anything that this user cannot read.
        is_own = running.caller is not None and running.caller.user is client.user
        words = running.args if is_own or client.user.reads_all_data else running.args[:2]
        fields = [bulk(b"name"), bulk(running.name), bulk(b"command"), array([bulk(word) for word in words])]
        shown = resp.map([*fields, bulk(b"duration_ms"), integer(running.duration_ms)])
    libraries = integer(len(scripting.functions.libraries))
    functions = integer(len(scripting.functions))
    counts = resp.map([bulk(b"libraries_count"), libraries, bulk(b"functions_count"), functions])
    return resp.map([bulk(b"running_script"), shown, bulk(b"engines"), resp.map([bulk(ENGINE), counts])])


@command("function|help", arity=2, flags="loading stale", since="7.0.0", group=GROUP)
def function_help(client: Client, args: list[bytes]) -> bytes:
    """FUNCTION HELP -> array

    Returns helpful text about the different subcommands.
    Complexity: O(1)
    """
    return container_help(client)
