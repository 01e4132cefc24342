"""The configuration of local Sentinels."""

import secrets
from collections.abc import Sequence

from pyredis_cluster.node.sentinel.core.settings import GroupSettings

from ..admin.plan import Address
from ..admin.sentinel import SERVICE_NAME

Directives = list[tuple[str, str]]

SENTINELS = 3
REPLICAS = 2
DEFAULTS = {"down-after-milliseconds": "2000", "failover-timeout": "10000"}
"""Shorter than Redis's, so that a local group fails over as soon as a local cluster does."""
_SHARED_PREFIXES = ("requirepass", "protected-mode", "loglevel", "enable-debug-command", "tls-")
_ID_BYTES = 20


def select_settings(settings: Directives, *, is_sentinel: bool) -> Directives:
    """Return the part of a group's settings that is for a Sentinel, or for a server.

    The options of SENTINEL SET go to the Sentinels, which also share the servers' security settings.
    """
    options = GroupSettings().texts()
    if not is_sentinel:
        return [(name, value) for name, value in settings if name not in options]
    login = {"auth-pass": password} if (password := dict(settings).get("requirepass")) else {}
    given = DEFAULTS | login | {name: value for name, value in settings if name in options}
    return [
        ("protected-mode", "yes"),
        *((name, value) for name, value in settings if name.lower().startswith(_SHARED_PREFIXES)),
        *(("sentinel", f"{name} {SERVICE_NAME} {value}") for name, value in given.items()),
    ]


def plan_group(servers: Sequence[Address], sentinels: Sequence[Address]) -> dict[Address, Directives]:
    """Return the directives with which all processes know each other from the start. The first server is primary."""
    primary, *replicas = (f"{each.host} {each.port}" for each in servers)
    ids = {address: secrets.token_hex(_ID_BYTES) for address in sentinels}
    plan = {address: [("replicaof", primary)] for address in servers[1:]}
    for me in sentinels:
        lines = [
            "resolve-hostnames yes",
            f"myid {ids[me]}",
            f"monitor {SERVICE_NAME} {primary} {len(sentinels) // 2 + 1}",
            *(f"known-replica {SERVICE_NAME} {replica}" for replica in replicas),
            *(f"known-sentinel {SERVICE_NAME} {at.host} {at.port} {ids[at]}" for at in sentinels if at != me),
        ]
        plan[me] = [("sentinel", line) for line in lines]
    return plan
