"""Keep the open-file limit and `maxclients` consistent (Redis: adjustOpenFilesLimit).

Some descriptors are reserved for the node's own files, listeners, children and links.
"""

import logging
import resource

from ...config.config import Config
from ...config.kinds import ConfigError

log = logging.getLogger("pyredis")

RESERVED_FDS = 32
RESERVED_FDS_CLUSTER = 128
"""Cluster mode also needs descriptors for the bus, slot migrations and MIGRATE."""
OPEN_MAX = 10240
"""What macOS always grants. It reports no hard limit, but rejects values above a setting of the kernel."""


class OpenFilesError(Exception):
    """The open-file limit is too low to start."""


def watch_open_files(config: Config) -> None:
    """Raise the open-file limit or lower `maxclients` as needed, now and on every CONFIG SET.

    Raises:
        OpenFilesError: If the limit does not allow a single client.
    """
    _adjust_limit(config)

    def on_change() -> None:
        wanted = config.maxclients
        _adjust_limit(config)
        if config.maxclients != wanted:
            raise ConfigError(
                "The operating system is not able to handle the specified number of clients, "
                f"try with {config.maxclients}"
            )

    config.on_change("maxclients", on_change)


def _adjust_limit(config: Config) -> None:
    reserved = RESERVED_FDS_CLUSTER if config.cluster_enabled else RESERVED_FDS
    wanted = config.maxclients + reserved
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft >= wanted or soft == resource.RLIM_INFINITY:
        return
    reached, reason = _raise_limit(wanted, soft, hard)
    if reached >= wanted:
        log.info("Increased maximum number of open files to %d (it was originally set to %d).", reached, soft)
        return
    if reached <= reserved:
        raise OpenFilesError(
            f"Your current 'ulimit -n' of {reached} is not enough for the server to start. "
            f"Please increase your open file limit to at least {wanted}. Exiting."
        )
    log.warning("You requested maxclients of %d requiring at least %d max file descriptors.", config.maxclients, wanted)
    log.warning("Server can't set maximum open files to %d because of OS error: %s.", wanted, reason)
    config.maxclients = reached - reserved
    log.warning(
        "Current maximum open files is %d. maxclients has been reduced to %d to compensate for low ulimit. "
        "If you need higher maxclients increase 'ulimit -n'.",
        reached,
        config.maxclients,
    )


def _raise_limit(wanted: int, soft: int, hard: int) -> tuple[int, str]:
    """Try to raise the limit to `wanted`. Return the resulting limit and the error message, if any."""
    reason = ""
    for limit in (wanted, max(soft, min(wanted, OPEN_MAX)) if hard == resource.RLIM_INFINITY else hard):
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (limit, max(limit, hard)))
        except (OSError, ValueError) as error:
            reason = str(error)
        else:
            return limit, reason
    return soft, reason
