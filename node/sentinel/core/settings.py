"""The options of a Sentinel, under their names in sentinel.conf and in the SENTINEL subcommands."""

import re
from dataclasses import dataclass, field, fields
from typing import Any, Final

from ...config.kinds import LONG_MAX, Bool, ConfigError, Directive, Int, String

PORT_MAX: Final = 65535


def _option(directive: Directive) -> Any:
    return field(default=directive.default, metadata={"directive": directive})


def _positive(name: str, default: int) -> Any:
    return _option(Int(name, default, 1, LONG_MAX))


def _check_host(host: str) -> None:
    if re.search(r"[\x00-\x20,]", host):  # Peers would drop this Sentinel's hellos.
        raise ConfigError("An address must not contain commas, spaces or control characters.")


@dataclass
class Options:
    """Gives access to a dataclass's fields by their option names, as text."""

    def _directives(self) -> dict[str, Directive]:
        return {each.name: each.metadata["directive"] for each in fields(self) if each.metadata}

    def texts(self) -> dict[str, str]:
        """Return all values."""
        return {each.name: each.text(getattr(self, attribute)) for attribute, each in self._directives().items()}

    def changed_texts(self) -> dict[str, str]:
        """Return the values that differ from their defaults."""
        defaults = type(self)().texts()
        return {name: text for name, text in self.texts().items() if text != defaults[name]}

    def set(self, name: str, text: str) -> None:
        """Set one of the options in `texts`, or raise ConfigError if the value is invalid."""
        [(attribute, directive)] = [each for each in self._directives().items() if each[1].name == name]
        value = directive.parse([text], None)
        if directive.check is not None:
            directive.check(value)
        setattr(self, attribute, value)


@dataclass
class Settings(Options):
    """The options of SENTINEL CONFIG, and `deny-scripts-reconfig`, which only the file can set."""

    resolves_hostnames: bool = _option(Bool("resolve-hostnames", False))
    announces_hostnames: bool = _option(Bool("announce-hostnames", False))
    announce_ip: str = _option(String("announce-ip", check=_check_host))
    announce_port: int = _option(Int("announce-port", 0, 0, PORT_MAX))
    user: str = _option(String("sentinel-user"))
    password: str = _option(String("sentinel-pass"))
    denies_script_changes: bool = _option(Bool("deny-scripts-reconfig", True))


@dataclass
class GroupSettings(Options):
    """The options of SENTINEL SET, which apply to one primary and its replicas."""

    quorum: int = _positive("quorum", 1)
    down_after_ms: int = _positive("down-after-milliseconds", 30_000)
    failover_timeout_ms: int = _positive("failover-timeout", 180_000)
    parallel_syncs: int = _positive("parallel-syncs", 1)
    reboot_down_after_ms: int = _option(Int("master-reboot-down-after-period", 0, 0, LONG_MAX))
    notification_script: str = _option(String("notification-script"))
    reconfig_script: str = _option(String("client-reconfig-script"))
    user: str = _option(String("auth-user"))
    password: str = _option(String("auth-pass"))
    renamed_commands: dict[str, str] = field(default_factory=dict)

    def rename_command(self, name: str, new_name: str) -> None:
        """Send a command under another name, or under its own again."""
        self.renamed_commands[name.upper()] = new_name
        if name.upper() == new_name.upper():
            del self.renamed_commands[name.upper()]


@dataclass
class Timing(Options):
    """The options of SENTINEL DEBUG, which are not saved."""

    info_period_ms: int = _positive("info-period", 10_000)
    ping_period_ms: int = _positive("ping-period", 1000)
    ask_period_ms: int = _positive("ask-period", 1000)
    publish_period_ms: int = _positive("publish-period", 2000)
    default_down_after_ms: int = _positive("default-down-after", GroupSettings.down_after_ms)
    default_failover_timeout_ms: int = _positive("default-failover-timeout", GroupSettings.failover_timeout_ms)
    tilt_trigger_ms: int = _positive("tilt-trigger", 2000)
    tilt_period_ms: int = _positive("tilt-period", 30_000)
    reconf_timeout_ms: int = _positive("slave-reconf-timeout", 10_000)
    link_age_min_ms: int = _positive("min-link-reconnect-period", 15_000)
    election_timeout_ms: int = _positive("election-timeout", 10_000)
    script_runtime_max_ms: int = _positive("script-max-runtime", 60_000)
    script_retry_delay_ms: int = _positive("script-retry-delay", 30_000)
