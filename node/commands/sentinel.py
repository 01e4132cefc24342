"""The commands that only a Sentinel has: SENTINEL, and its own PUBLISH and ROLE (Redis: sentinel.c)."""

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from copy import deepcopy
from functools import wraps
from itertools import islice

from pyredis_cluster.client.protocol.resp import to_args, to_bytes

from ..config.kinds import LONG_MAX, ConfigError
from ..execution.client import Client
from ..networking.resolver import look_up
from ..protocol.arguments.glob import matches
from ..protocol.arguments.numbers import parse_integer_between
from ..protocol.errors import CommandError, NotIntegerError, as_text
from ..protocol.reply import OK, array, bulk, bulk_array, integer, simple
from ..replication.restart_guard import HELLO_CHANNEL
from ..sentinel.core.hosts import parse_ip
from ..sentinel.core.instances import DataServer, Instance, Vote
from ..sentinel.core.messages import EPOCH_MAX, Address
from ..sentinel.core.monitor import Monitor
from ..sentinel.core.settings import Options, Settings
from ..sentinel.scripts import SCRIPT_OPTIONS, Job, find_script_problem
from ..sentinel.service import CRASH_POINTS, SentinelService
from ..sentinel.status import describe, report_age_ms
from ..server.dataless import SentinelServer
from .components import sentinel_command
from .docs import container_help
from .table import SENTINEL_GROUP

Handler = Callable[[Client, SentinelService, list[str]], bytes]
"""Takes the arguments after the name of the command or subcommand, as text."""


def _command(
    *names: str, arity: int, flags: str = "admin", since: str = "2.8.4", categories: str = ""
) -> Callable[[Handler], Handler]:
    """Register a handler as an input of the Sentinel core, under a name and its synonyms."""

    def register(handler: Handler) -> Handler:
        first = 2 if "|" in names[0] else 1

        @wraps(handler)
        def run(server: SentinelServer, client: Client, args: list[bytes]) -> bytes:
            sentinel = server.sentinel
            sentinel.advance()
            reply = handler(client, sentinel, [*map(as_text, args[first:])])
            sentinel.apply_effects()
            return reply

        for name in names:
            sentinel_command(name, arity=arity, flags=flags, since=since, group=SENTINEL_GROUP, categories=categories)(
                run
            )
        return handler

    return register


def _find(service: SentinelService, name: str) -> Monitor:
    if name not in service.core.monitors:
        raise CommandError("No such master with that name")
    return service.core.monitors[name]


def _parse_integer(text: str, message: str = NotIntegerError.message, high: int = LONG_MAX) -> int:
    return parse_integer_between(to_bytes(text), -LONG_MAX, high, message)


def _map_reply(client: Client, fields: Mapping[str, object]) -> bytes:
    return client.resp.bulk_map([to_bytes(str(word)) for pair in fields.items() for word in pair])


def _instances_reply(client: Client, service: SentinelService, monitor: Monitor, found: Iterable[Instance]) -> bytes:
    return array([_map_reply(client, describe(service.context, monitor, instance)) for instance in found])


def _save(service: SentinelService) -> bytes:
    if not service.save():
        raise CommandError("Failed to save config file. Check server logs.")
    return OK


# Discovery


@_command("sentinel|get-master-addr-by-name", "sentinel|get-primary-addr-by-name", arity=3)
def get_master_addr(client: Client, service: SentinelService, args: list[str]) -> bytes:
    """SENTINEL GET-MASTER-ADDR-BY-NAME master-name -> host and port | null

    Returns the address of a primary.
    Complexity: O(1)
    """
    if (monitor := service.core.monitors.get(args[0])) is None:
        return client.resp.null_array
    return bulk_array(to_args(service.context.hosts.announced(monitor.group.primary.address)))


@_command("sentinel|master", "sentinel|primary", arity=3)
def master(client: Client, service: SentinelService, args: list[str]) -> bytes:
    """SENTINEL MASTER master-name -> map

    Returns the state of a primary.
    Complexity: O(1)
    """
    monitor = _find(service, args[0])
    return _map_reply(client, describe(service.context, monitor, monitor.group.primary))


@_command("sentinel|masters", "sentinel|primaries", arity=2)
def masters(client: Client, service: SentinelService, args: list[str]) -> bytes:
    """SENTINEL MASTERS -> array of maps

    Returns the state of all monitored primaries.
    Complexity: O(N) where N is the number of primaries
    """
    return array([master(client, service, [name]) for name in service.core.monitors])


@_command("sentinel|replicas", "sentinel|slaves", arity=3)
def replicas(client: Client, service: SentinelService, args: list[str]) -> bytes:
    """SENTINEL REPLICAS master-name -> array of maps

    Returns the state of a primary's replicas, except those with `replica-announced no`.
    Complexity: O(N) where N is the number of replicas
    """
    monitor = _find(service, args[0])
    announced = [node for node in monitor.group.replicas if node.report.is_announced]
    return _instances_reply(client, service, monitor, announced)


@_command("sentinel|sentinels", arity=3)
def sentinels(client: Client, service: SentinelService, args: list[str]) -> bytes:
    """SENTINEL SENTINELS master-name -> array of maps

    Returns the state of the other Sentinels that monitor a primary.
    Complexity: O(N) where N is the number of Sentinels
    """
    monitor = _find(service, args[0])
    return _instances_reply(client, service, monitor, monitor.group.peers.values())


@_command("role", arity=1, flags="noscript loading stale fast", since="2.8.12", categories="admin dangerous")
def role(client: Client, service: SentinelService, args: list[str]) -> bytes:
    """ROLE -> array

    Returns `sentinel` and the names of the monitored primaries.
    Complexity: O(N) where N is the number of primaries
    """
    return array([bulk(b"sentinel"), bulk_array(to_args(service.core.monitors))])


# Between Sentinels


@sentinel_command("publish", arity=3, flags="pubsub loading stale fast", since="2.0.0", group=SENTINEL_GROUP)
def publish(server: SentinelServer, client: Client, args: list[bytes]) -> bytes:
    """PUBLISH channel message -> 1

    Delivers another Sentinel's hello.
    Complexity: O(1)
    """
    if as_text(args[1]) != HELLO_CHANNEL:
        raise CommandError("Only HELLO messages are accepted by Sentinel instances.")
    server.users.check_sentinel(
        client, args[1], b"sentinel|is-master-down-by-addr", b"sentinel|is-primary-down-by-addr"
    )
    server.sentinel.advance()
    server.sentinel.core.on_hello(as_text(args[2]))
    server.sentinel.apply_effects()
    return integer(1)


@_command("sentinel|is-master-down-by-addr", "sentinel|is-primary-down-by-addr", arity=6)
def is_master_down(client: Client, service: SentinelService, args: list[str]) -> bytes:
    """SENTINEL IS-MASTER-DOWN-BY-ADDR ip port current-epoch runid -> whether it is down, a leader and its epoch

    Returns whether a primary seems down. Unless the run ID is `*`, it also asks for a vote.
    Complexity: O(N) where N is the number of primaries
    """
    host, port, epoch, candidate = args
    address, request = Address(host, _parse_integer(port)), Vote(candidate, _parse_integer(epoch, high=EPOCH_MAX))
    service.core.on_question(address, request)
    service.apply_effects()
    is_down, vote = service.core.answer(address, request)
    return array([integer(int(is_down)), bulk(to_bytes(vote.leader)), integer(vote.epoch)])


# Administration


@_command("sentinel|failover", arity=3)
def failover(client: Client, service: SentinelService, args: list[str]) -> bytes:
    """SENTINEL FAILOVER master-name -> OK

    Starts a failover. If the primary is reachable, no acknowledged write is lost.
    Complexity: O(N) where N is the number of replicas
    """
    _find(service, args[0]).start_manual_failover()
    return OK


@_command("sentinel|monitor", arity=6)
def monitor_(client: Client, service: SentinelService, args: list[str]) -> bytes:
    """SENTINEL MONITOR name ip port quorum -> OK

    Starts monitoring a primary.
    Complexity: O(1)
    """
    name, host = args[:2]
    quorum, address = _parse_integer(args[3], "Invalid quorum"), Address(host, _parse_integer(args[2], "Invalid port"))
    if parse_ip(host) is None:
        ips: list[str] = []
        with suppress(OSError, ValueError):  # As in Redis, this lookup blocks.
            ips = look_up(host) if service.context.settings.resolves_hostnames else []
        if not ips:
            raise CommandError("Invalid IP address or hostname specified")
        service.learn_host(host, ips)
    group = service.core.add_monitor(name, address, quorum).group
    group.notify("+monitor", group.primary, f"quorum {quorum}")
    return _save(service)


@_command("sentinel|remove", arity=3)
def remove(client: Client, service: SentinelService, args: list[str]) -> bytes:
    """SENTINEL REMOVE master-name -> OK

    Stops monitoring a primary.
    Complexity: O(1)
    """
    service.core.remove_monitor(_find(service, args[0]))
    return _save(service)


@_command("sentinel|reset", arity=3)
def reset(client: Client, service: SentinelService, args: list[str]) -> bytes:
    """SENTINEL RESET pattern -> the number of matching primaries

    Forgets the replicas and Sentinels of the primaries whose names match, and ends their failovers.
    Complexity: O(N) where N is the number of primaries
    """
    found = [each for name, each in service.core.monitors.items() if matches(to_bytes(args[0]), to_bytes(name))]
    for monitor in found:
        monitor.reset()
        monitor.group.notify("+reset-master", monitor.group.primary)
    return integer(len(found))


@_command("sentinel|flushconfig", arity=2)
def flushconfig(client: Client, service: SentinelService, args: list[str]) -> bytes:
    """SENTINEL FLUSHCONFIG -> OK

    Rewrites sentinel.conf.
    Complexity: O(N) where N is the size of the file
    """
    return _save(service)


# Options. A command that rejects one of them changes none.


def _set_option(options: Options, subcommand: str, name: str, values: list[str]) -> None:
    if name.lower() not in options.texts() or len(values) != 1:
        raise CommandError(f"Unknown option or number of arguments for SENTINEL {subcommand} '{name}'")
    try:
        options.set(name.lower(), values[0])
    except ConfigError:
        raise CommandError(f"Invalid argument '{values[0]}' for SENTINEL {subcommand} '{name}'") from None


def _split_options(args: list[str]) -> list[tuple[str, list[str]]]:
    words = iter(args)
    return [(name.lower(), [*islice(words, 2 if name.lower() == "rename-command" else 1)]) for name in words]


@_command("sentinel|set", arity=-5)
def set_(client: Client, service: SentinelService, args: list[str]) -> bytes:
    """SENTINEL SET master-name option value [option value ...] -> OK

    Changes the options of a primary.
    Complexity: O(1)
    """
    group, changes = _find(service, args[0]).group, _split_options(args[1:])
    settings = deepcopy(group.settings)
    for name, values in changes:
        if name in SCRIPT_OPTIONS and service.context.settings.denies_script_changes:
            raise CommandError(
                "Reconfiguration of scripts path is denied for security reasons. "
                "Check the deny-scripts-reconfig configuration directive in your Sentinel configuration"
            )
        if name == "rename-command" and len(values) == 2 and all(values):
            settings.rename_command(*values)
        else:
            _set_option(settings, "SET", name, values)
        if problem := find_script_problem(name, values[0]):
            raise CommandError(problem)
    group.settings = settings
    for name, values in changes:
        group.notify("+set", group.primary, f"{name} {'******' if name == 'auth-pass' else ' '.join(values)}")
        for node in group.nodes if name in ("auth-user", "auth-pass") else ():
            node.disconnect()
    return _save(service)


@_command("sentinel|config", arity=-4, since="6.2.0")
def config(client: Client, service: SentinelService, args: list[str]) -> bytes:
    """SENTINEL CONFIG <GET pattern [pattern ...] | SET option value [option value ...]> -> map | OK

    Returns or changes the global options.
    Complexity: O(N) where N is the number of options
    """
    values = {**service.context.settings.texts(), "loglevel": client.config.text("loglevel")}
    del values["deny-scripts-reconfig"]
    if args[0].lower() == "get":
        names = [name for each in to_args(args[1:]) for name in values if matches(each, name.encode(), nocase=True)]
        return _map_reply(client, {name: values[name] for name in names})
    if args[0].lower() != "set" or len(args) < 3:
        raise CommandError(
            "Only SENTINEL CONFIG GET <param> [<param> <param> ...] / SET <param> <value> [<param> <value> ...] "
            "are supported."
        )
    changes = _parse_config_changes(client, args[1:], values)
    for name, value in changes.items():
        if name == "loglevel":
            client.config.set({name: value})
        else:
            service.context.settings.set(name, value)
    if changes.keys() & {"sentinel-user", "sentinel-pass"}:
        for monitor in service.core.monitors.values():
            for peer in monitor.group.peers.values():
                peer.disconnect()
    return _save(service)


def _parse_config_changes(client: Client, args: list[str], known: Mapping[str, str]) -> dict[str, str]:
    changes: dict[str, str] = {}
    for name, values in _split_options(args):
        if name not in known:
            raise CommandError(f"Invalid argument '{name}' to SENTINEL CONFIG SET")
        if name in changes:
            raise CommandError(f"Duplicate argument '{name}' to SENTINEL CONFIG SET")
        if not values:
            raise CommandError(f"Missing argument '{name}' value")
        try:
            if name == "loglevel":
                client.config.table[name].parse(values, None)
            else:
                Settings().set(name, values[0])
        except ConfigError:
            raise CommandError(f"Invalid value '{values[0]}' to SENTINEL CONFIG SET '{name}'") from None
        changes[name] = values[0]
    return changes


@_command("sentinel|debug", arity=-2, since="7.0.0")
def debug(client: Client, service: SentinelService, args: list[str]) -> bytes:
    """SENTINEL DEBUG [option milliseconds ...] -> map | OK

    Returns or changes the internal periods and timeouts.
    Complexity: O(N) where N is the number of options
    """
    timing = deepcopy(service.context.timing)
    for name, values in _split_options(args):
        _set_option(timing, "DEBUG", name, values)
    service.context.timing = timing
    return OK if args else _map_reply(client, {name.upper(): text for name, text in timing.texts().items()})


# Diagnostics


@_command("sentinel|myid", arity=2, since="6.2.0")
def myid(client: Client, service: SentinelService, args: list[str]) -> bytes:
    """SENTINEL MYID -> string

    Returns this Sentinel's ID.
    Complexity: O(1)
    """
    return bulk(service.context.my_id.encode())


@_command("sentinel|ckquorum", arity=3)
def ckquorum(client: Client, service: SentinelService, args: list[str]) -> bytes:
    """SENTINEL CKQUORUM master-name -> status

    Checks that enough Sentinels are reachable to fail over a primary.
    Complexity: O(N) where N is the number of Sentinels
    """
    monitor = _find(service, args[0])
    usable = monitor.election.usable_voters
    goals = {
        "specified quorum for this master": monitor.group.settings.quorum,
        "majority and authorize a failover": monitor.election.majority,
    }
    if missed := [f"Not enough available Sentinels to reach the {goal}" for goal in goals if usable < goals[goal]]:
        raise CommandError(". ".join([f"{usable} usable Sentinels", *missed]), "NOQUORUM")
    return simple(b"OK %d usable Sentinels. Quorum and failover authorization can be reached" % usable)


@_command("sentinel|info-cache", arity=-3, since="3.2.0")
def info_cache(client: Client, service: SentinelService, args: list[str]) -> bytes:
    """SENTINEL INFO-CACHE master-name [master-name ...] -> array

    Returns the last INFO of each primary and its replicas, with its age in milliseconds.
    Complexity: O(N) where N is the number of servers
    """

    def entry(node: DataServer) -> bytes:
        text = client.resp.bulk_or_null(to_bytes(node.report.text) or None)
        return array([integer(report_age_ms(service.context, node)), text])

    groups = [monitor.group for name, monitor in service.core.monitors.items() if name in args]
    return array([part for each in groups for part in (bulk(to_bytes(each.name)), array([*map(entry, each.nodes)]))])


@_command("sentinel|pending-scripts", arity=2)
def pending_scripts(client: Client, service: SentinelService, args: list[str]) -> bytes:
    """SENTINEL PENDING-SCRIPTS -> array of maps

    Returns the scripts that are running or scheduled.
    Complexity: O(N) where N is the number of scripts
    """

    def entry(job: Job) -> bytes:
        age_ms = service.context.age_ms(job.start_ms)
        if job.process is None:
            state = ("flags", "scheduled", "pid", 0, "run-delay", max(0, -age_ms))
        else:
            state = ("flags", "running", "pid", job.process.pid, "run-time", age_ms)
        rest = map(bulk, to_args((*state, "retry-num", job.attempts)))
        return client.resp.map([bulk(b"argv"), bulk_array(to_args(job.argv)), *rest])

    return array([*map(entry, service.scripts.jobs)])


@_command("sentinel|simulate-failure", arity=-3, since="3.2.0")
def simulate_failure(client: Client, service: SentinelService, args: list[str]) -> bytes:
    """SENTINEL SIMULATE-FAILURE [CRASH-AFTER-ELECTION] [CRASH-AFTER-PROMOTION] [HELP] -> OK | array

    Makes this Sentinel exit during its next failover.
    Complexity: O(1)
    """
    modes = {*map(str.lower, args)}
    if modes - {"help", *CRASH_POINTS}:
        raise CommandError("Unknown failure simulation specified")
    service.crash_events = {CRASH_POINTS[mode] for mode in modes - {"help"}}
    return bulk_array(to_args(CRASH_POINTS)) if "help" in modes else OK


@_command("sentinel|help", arity=2, flags="loading stale", since="6.2.0")
def help_(client: Client, service: SentinelService, args: list[str]) -> bytes:
    """SENTINEL HELP -> array

    Returns helpful text about the different subcommands.
    Complexity: O(1)
    """
    return container_help(client)
