"""EVAL, its variants and the SCRIPT subcommands (Redis: eval.c)."""

from ...execution.client import Client
from ...execution.command import Command, command, numkeys
from ...protocol.errors import CommandError
from ...protocol.reply import OK, ONE, ZERO, array, bulk
from ...scripting.running import number_of_keys
from ...scripting.scripting import Scripting
from ..components import script_command
from ..docs import container_help

GROUP = "scripting"
SHA1_CHARS = 40
FLAGS = "noscript stale skip_monitor no_mandatory_keys"
KEYS = numkeys("RW access update", 2)
READ_ONLY_KEYS = numkeys("RO access", 2)
ALL_NODES = ("request_policy:all_nodes", "response_policy:all_succeeded")


def _effective_flags(scripting: Scripting, client: Client, command: Command, args: list[bytes]) -> Command:
    return scripting.with_effective_flags(command, scripting.scripts.flags_of(args[1]))


def _eval(scripting: Scripting, client: Client, args: list[bytes], read_only: bool = False) -> bytes:
    try:
        script = scripting.scripts.by_source(args[1])
    except CommandError:
        number_of_keys(args, is_eval=True)  # Redis reports an invalid numkeys first.
        raise
    return scripting.evals.run(client, args, script.function, script.sha1, script.flags, read_only, True)


def _evalsha(scripting: Scripting, client: Client, args: list[bytes], read_only: bool = False) -> bytes:
    try:
        script = scripting.scripts.by_sha1(args[1])
    except CommandError:
        if len(args[1]) == SHA1_CHARS:
            number_of_keys(args, is_eval=True)
        raise
    return scripting.evals.run(client, args, script.function, script.sha1, script.flags, read_only, True)


@script_command("eval", arity=-3, flags=f"{FLAGS} may_replicate", keys=KEYS, since="2.6.0", group=GROUP,
                effective_flags=_effective_flags)  # fmt: skip
def eval_(scripting: Scripting, client: Client, args: list[bytes]) -> bytes:
    """EVAL script numkeys [key [key ...]] [arg [arg ...]] -> what the script returns

    Executes a server-side Lua script.
    Complexity: Depends on the script that is executed.
    """
    return _eval(scripting, client, args)


@script_command("eval_ro", arity=-3, flags=f"{FLAGS} readonly", keys=READ_ONLY_KEYS, since="7.0.0", group=GROUP,
                effective_flags=_effective_flags)  # fmt: skip
def eval_ro(scripting: Scripting, client: Client, args: list[bytes]) -> bytes:
    """EVAL_RO script numkeys [key [key ...]] [arg [arg ...]] -> what the script returns

    Executes a read-only server-side Lua script.
    Complexity: Depends on the script that is executed.
    """
    return _eval(scripting, client, args, read_only=True)


@script_command("evalsha", arity=-3, flags=f"{FLAGS} may_replicate", keys=KEYS, since="2.6.0", group=GROUP,
                effective_flags=_effective_flags)  # fmt: skip
def evalsha(scripting: Scripting, client: Client, args: list[bytes]) -> bytes:
    """EVALSHA sha1 numkeys [key [key ...]] [arg [arg ...]] -> what the script returns

    Executes a server-side Lua script by SHA1 digest.
    Complexity: Depends on the script that is executed.
    """
    return _evalsha(scripting, client, args)


@script_command("evalsha_ro", arity=-3, flags=f"{FLAGS} readonly", keys=READ_ONLY_KEYS, since="7.0.0", group=GROUP,
                effective_flags=_effective_flags)  # fmt: skip
def evalsha_ro(scripting: Scripting, client: Client, args: list[bytes]) -> bytes:
    """EVALSHA_RO sha1 numkeys [key [key ...]] [arg [arg ...]] -> what the script returns

    Executes a read-only server-side Lua script by SHA1 digest.
    Complexity: Depends on the script that is executed.
    """
    return _evalsha(scripting, client, args, read_only=True)


@script_command("script|load", arity=3, flags="noscript stale", since="2.6.0", group=GROUP, tips=ALL_NODES)
def script_load(scripting: Scripting, client: Client, args: list[bytes]) -> bytes:
    """SCRIPT LOAD script -> its SHA1 digest

    Loads a server-side Lua script to the script cache.
    Complexity: O(N) with N being the length in bytes of the script body.
    """
    return bulk(scripting.scripts.load(args[2]).sha1)


@script_command(
    "script|exists",
    arity=-3,
    flags="noscript",
    since="2.6.0",
    group=GROUP,
    tips=("request_policy:all_shards", "response_policy:agg_logical_and"),
)
def script_exists(scripting: Scripting, client: Client, args: list[bytes]) -> bytes:
    """SCRIPT EXISTS sha1 [sha1 ...] -> array of 1 and 0

    Determines whether server-side Lua scripts exist in the script cache.
    Complexity: O(N) with N being the number of scripts to check.
    """
    scripts = scripting.scripts
    return array([ONE if sha1 in scripts else ZERO for sha1 in args[2:]])


@script_command("script|show", arity=3, flags="noscript", since="8.0.0", group=GROUP)
def script_show(scripting: Scripting, client: Client, args: list[bytes]) -> bytes:
    """SCRIPT SHOW sha1 -> the script

    Shows a server-side Lua script in the script cache (Valkey 8).
    Complexity: O(1)
    """
    return bulk(scripting.scripts.by_sha1(args[2]).body)


@script_command("script|flush", arity=-2, flags="noscript", since="2.6.0", group=GROUP, tips=ALL_NODES)
def script_flush(scripting: Scripting, client: Client, args: list[bytes]) -> bytes:
    """SCRIPT FLUSH [ASYNC | SYNC] -> OK

    Removes all server-side Lua scripts from the script cache.
    Complexity: O(N) with N being the number of scripts in cache
    """
    if len(args) > 3 or (len(args) == 3 and args[2].lower() not in (b"async", b"sync")):
        raise CommandError("SCRIPT FLUSH only support SYNC|ASYNC option")
    scripting.scripts.flush()
    return OK


@script_command(
    "script|kill",
    arity=2,
    flags="noscript allow_busy",
    since="2.6.0",
    group=GROUP,
    tips=("request_policy:all_shards", "response_policy:one_succeeded"),
)
def script_kill(scripting: Scripting, client: Client, args: list[bytes]) -> bytes:
    """SCRIPT KILL -> OK

    Terminates a server-side Lua script during execution.
    Complexity: O(1)
    """
    scripting.kill(scripting.evals)
    return OK


@command("script|debug", arity=3, flags="noscript", since="3.2.0", group=GROUP)
def script_debug(client: Client, args: list[bytes]) -> bytes:
    """SCRIPT DEBUG <YES | SYNC | NO> -> OK for NO

    Sets the debug mode of server-side Lua scripts. The Lua debugger is not supported, so only NO is accepted.
    Complexity: O(1)
    """
    if args[2].lower() == b"no":
        return OK
    if args[2].lower() not in (b"yes", b"sync"):
        raise CommandError("Use SCRIPT DEBUG YES/SYNC/NO")
    raise CommandError("The Lua debugger is not supported")


@command("script|help", arity=2, flags="loading stale", since="5.0.0", group=GROUP)
def script_help(client: Client, args: list[bytes]) -> bytes:
    """SCRIPT HELP -> array

    Returns helpful text about the different subcommands.
    Complexity: O(1)
    """
    return container_help(client)
