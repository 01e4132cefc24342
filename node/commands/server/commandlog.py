"""SLOWLOG and COMMANDLOG: logs of slow commands, large requests and large replies (Valkey: commandlog.c)."""

from ...execution.client import Client
from ...execution.command import command
from ...execution.observability.command_log import CommandLog, Entry
from ...execution.observability.observation import Observation
from ...protocol.arguments.numbers import INT64_MAX, parse_integer_between
from ...protocol.errors import CommandError, subcommand_error
from ...protocol.reply import OK, array, bulk, bulk_array, integer
from ..components import observation_command
from ..docs import container_help

ADMIN = "admin loading stale"
GROUP = "server"
DEFAULT_COUNT = 10
GET_TIPS = ("request_policy:all_nodes", "nondeterministic_output")
LEN_TIPS = ("request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output")
RESET_TIPS = ("request_policy:all_nodes", "response_policy:all_succeeded")


def _encode_entry(entry: Entry) -> bytes:
    numbers = [integer(entry.id), integer(entry.time_s), integer(entry.value)]
    return array([*numbers, bulk_array(entry.args), bulk(entry.peer), bulk(entry.client_name)])


def _newest(log: CommandLog, count: bytes) -> bytes:
    wanted = parse_integer_between(count, -1, INT64_MAX, "count should be greater than or equal to -1")
    return array([_encode_entry(entry) for entry in log.newest(wanted)])


@observation_command("slowlog|get", arity=-2, flags=ADMIN, since="2.2.12", group=GROUP, tips=GET_TIPS)
def slowlog_get(observation: Observation, client: Client, args: list[bytes]) -> bytes:
    """SLOWLOG GET [count] -> array

    Returns the newest entries of the slow log. The default count is 10, and -1 returns all entries.
    Complexity: O(N) where N is the number of entries returned
    """
    if len(args) > 3:
        raise subcommand_error(args)
    return _newest(observation.slow, args[2] if len(args) == 3 else b"%d" % DEFAULT_COUNT)


@observation_command("slowlog|len", arity=2, flags=ADMIN, since="2.2.12", group=GROUP, tips=LEN_TIPS)
def slowlog_len(observation: Observation, client: Client, args: list[bytes]) -> bytes:
    """SLOWLOG LEN -> integer

    Returns the number of entries in the slow log.
    Complexity: O(1)
    """
    return integer(len(observation.slow))


@observation_command("slowlog|reset", arity=2, flags=ADMIN, since="2.2.12", group=GROUP, tips=RESET_TIPS)
def slowlog_reset(observation: Observation, client: Client, args: list[bytes]) -> bytes:
    """SLOWLOG RESET -> OK

    Clears all entries from the slow log.
    Complexity: O(N) where N is the number of entries in the slowlog
    """
    observation.slow.clear()
    return OK


@command("slowlog|help", arity=2, flags="loading stale", since="6.2.0", group=GROUP)
def slowlog_help(client: Client, args: list[bytes]) -> bytes:
    """SLOWLOG HELP -> array

    Returns helpful text about the different subcommands.
    Complexity: O(1)
    """
    return container_help(client)


def _find_log(observation: Observation, client: Client, kind: bytes) -> CommandLog:
    logs = {
        b"slow": observation.slow,
        b"large-request": observation.large_requests,
        b"large-reply": observation.large_replies,
    }
    found = logs.get(kind.lower())
    if found is None:
        raise CommandError("type should be one of the following: slow, large-request, large-reply")
    return found


@observation_command("commandlog|get", arity=4, flags=ADMIN, since="8.1.0", group=GROUP, tips=GET_TIPS)
def commandlog_get(observation: Observation, client: Client, args: list[bytes]) -> bytes:
    """COMMANDLOG GET count <SLOW | LARGE-REQUEST | LARGE-REPLY> -> array

    Returns the newest entries of a command log. A count of -1 returns all entries.
    Complexity: O(N) where N is the number of entries returned
    """
    return _newest(_find_log(observation, client, args[3]), args[2])


@observation_command("commandlog|len", arity=3, flags=ADMIN, since="8.1.0", group=GROUP, tips=LEN_TIPS)
def commandlog_len(observation: Observation, client: Client, args: list[bytes]) -> bytes:
    """COMMANDLOG LEN <SLOW | LARGE-REQUEST | LARGE-REPLY> -> integer

    Returns the number of entries in a command log.
    Complexity: O(1)
    """
    return integer(len(_find_log(observation, client, args[2])))


@observation_command("commandlog|reset", arity=3, flags=ADMIN, since="8.1.0", group=GROUP, tips=RESET_TIPS)
def commandlog_reset(observation: Observation, client: Client, args: list[bytes]) -> bytes:
    """COMMANDLOG RESET <SLOW | LARGE-REQUEST | LARGE-REPLY> -> OK

    Clears all entries from a command log.
    Complexity: O(N) where N is the number of entries in the log
    """
    _find_log(observation, client, args[2]).clear()
    return OK


@command("commandlog|help", arity=2, flags="loading stale", since="8.1.0", group=GROUP)
def commandlog_help(client: Client, args: list[bytes]) -> bytes:
    """COMMANDLOG HELP -> array

    Returns helpful text about the different subcommands.
    Complexity: O(1)
    """
    return container_help(client)
