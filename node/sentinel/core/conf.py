"""The `sentinel` lines of sentinel.conf, which hold both the options and the state. Redis can read them too."""

import re
from collections.abc import Iterator, Sequence
from typing import Final

from ...config.config import SentinelLine, file_error
from ...config.kinds import ConfigError, parse_integer
from ...protocol.errors import CommandError
from .context import ID_LENGTH, Context
from .hosts import parse_ip
from .instances import Instance, Vote
from .messages import Address
from .monitor import Monitor
from .sentinel import Sentinel

_SYNONYMS: Final = {
    "known-slave": "known-replica",
    "primary-reboot-down-after-period": "master-reboot-down-after-period",
}
_UNRECOGNIZED: Final = "Unrecognized sentinel configuration statement."


def load(sentinel: Sentinel, lines: Sequence[SentinelLine]) -> None:
    """Apply lines in any order to a new Sentinel, or raise ConfigFileError."""
    # Global options have one argument. They come first, and then the lines that define the names.
    for line in sorted(lines, key=lambda line: (len(line.args) != 1, line.option != "monitor")):
        try:
            _load_line(sentinel, _SYNONYMS.get(line.option, line.option), line.args)
        except (ConfigError, CommandError) as error:
            reason = error.message if isinstance(error, CommandError) else str(error)
            raise file_error(reason, line.number, str(line).encode()) from None
    context = sentinel.context
    for monitor in sentinel.monitors.values():
        context.current_epoch = max(context.current_epoch, monitor.group.config_epoch, monitor.election.vote.epoch)
        monitor.group.notify("+monitor", monitor.group.primary, f"quorum {monitor.group.settings.quorum}")


def _load_line(sentinel: Sentinel, option: str, args: Sequence[str]) -> None:
    context = sentinel.context
    match option, *args:
        case "myid", my_id:
            context.my_id = _parse_id(my_id)
        case "current-epoch", epoch:
            context.current_epoch = max(context.current_epoch, _parse_number(epoch))
        case _, value if option in context.settings.texts():
            context.settings.set(option, value)
        case "monitor", name, host, port, quorum:
            sentinel.add_monitor(name, _parse_address(context, host, port), _parse_number(quorum))
        case _, name, _, *_ if option != "monitor":
            if name not in sentinel.monitors:
                raise ConfigError("No such master with specified name.")
            _load_group_line(context, sentinel.monitors[name], option, args[1:])
        case _:
            raise ConfigError(_UNRECOGNIZED)


def _load_group_line(context: Context, monitor: Monitor, option: str, args: Sequence[str]) -> None:
    group = monitor.group
    match option, *args:
        case "config-epoch", epoch:
            group.config_epoch = _parse_number(epoch)
        case "leader-epoch", epoch:
            monitor.election.vote = Vote(epoch=_parse_number(epoch))
        case "known-replica", host, port:
            if not group.find_node(address := _parse_address(context, host, port)):
                group.add_replica(address)
        case "known-sentinel", host, port, peer_id:
            if peer_id != context.my_id:
                group.add_peer(_parse_address(context, host, port), _parse_id(peer_id))
        case "rename-command", name, new_name:
            group.settings.rename_command(name, new_name)
        case _, value if option in group.settings.texts():
            group.settings.set(option, value)
        case _:
            raise ConfigError(_UNRECOGNIZED)


def _parse_id(text: str) -> str:
    if len(text) != ID_LENGTH or not re.fullmatch(r"\w+", text, re.ASCII):
        raise ConfigError(f"Malformed Sentinel id: expected {ID_LENGTH} letters or digits.")
    return text


def _parse_number(text: str) -> int:
    if (number := parse_integer(text)) is None or number < 0:
        raise ConfigError(f"Expected a number that is 0 or greater, not '{text}'.")
    return number


def _parse_address(context: Context, host: str, port: str) -> Address:
    if parse_ip(host) is None and not context.settings.resolves_hostnames:
        raise ConfigError("Can't resolve instance hostname. Use an IP address, or 'sentinel resolve-hostnames yes'.")
    return Address(host, _parse_number(port))


def dump(sentinel: Sentinel) -> list[SentinelLine]:
    """Return the lines from which `load` restores a Sentinel."""
    context = sentinel.context
    lines: list[tuple[object, ...]] = [("myid", context.my_id), *context.settings.changed_texts().items()]
    for name, monitor in sentinel.monitors.items():
        lines += [(option, name, *args) for option, *args in _dump_group(context, monitor)]
    lines.append(("current-epoch", context.current_epoch))
    return [SentinelLine(str(option), [*map(str, args)]) for option, *args in lines]


def _dump_group(context: Context, monitor: Monitor) -> Iterator[tuple[object, ...]]:
    def address_of(instance: Instance) -> Address:
        return instance.address if context.settings.resolves_hostnames else context.hosts.numeric(instance.address)

    group = monitor.group
    yield "monitor", *address_of(group.primary), group.settings.quorum
    yield from (option for option in group.settings.changed_texts().items() if option[0] != "quorum")
    yield from (("rename-command", *names) for names in group.settings.renamed_commands.items())
    yield "config-epoch", group.config_epoch
    yield "leader-epoch", monitor.election.vote.epoch
    yield from (("known-replica", *address_of(node)) for node in group.replicas)
    yield from (("known-sentinel", *address_of(peer), peer.id) for peer in group.peers.values())
