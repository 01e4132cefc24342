"""Write a file's content to the catalog, in one atomic change. Only a run without --watch does that."""

import re
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field, replace

from pyredis_cluster.node.cluster.catalog.model import USERS
from pyredis_cluster.node.config.table import SECRET_LINES

from ..admin.acl import DEFAULT_USER
from ..admin.catalog import (
    NAME,
    SPEC,
    change_catalog,
    encode_allowed,
    list_revocation_losses,
    preview_entries,
    set_entries,
)
from ..admin.durability import REPLICA_MINIMUMS, SYNC_SETTINGS
from ..admin.evictions import list_setting_losses
from ..admin.losses import Loss, Risk
from ..admin.settings import read_settings
from ..errors import NodeRefused, PlanError
from .defaults import require_third_voter
from .observe import Observation
from .spec import ClusterSpec
from .state import ClusterState
from .steps import Changes, Step

_KEPT = (*SECRET_LINES, *SYNC_SETTINGS, "save")
"""The settings that stay when a file no longer has them, because they protect the data."""


@dataclass(frozen=True)
class StoreSpec(Step):
    """Give the catalog the entries of a file, and withdraw those that only the previous file had.

    Attributes:
        request: The arguments of CATALOG SET.
        changes: The entries that get another value, or None for no value.
        is_partial: Whether a second change has to follow, under the login that this one creates.
    """

    lines: tuple[str, ...]
    request: Mapping[str, str] = field(repr=False, compare=False)
    changes: Changes = field(repr=False, compare=False)
    losses: tuple[Loss, ...] = field(compare=False)
    is_partial: bool

    def describe(self) -> list[str]:
        return [*self.lines]

    def predict(self, state: ClusterState) -> ClusterState:
        catalog = {**state.catalog, **self.changes}
        return replace(state, catalog={name: value for name, value in catalog.items() if value is not None})

    def list_losses(self, cluster: Observation, state: ClusterState, changes: Changes) -> tuple[Loss, ...]:
        return self.losses

    def run(self, cluster: Observation) -> None:
        members, version = cluster.topology.members.values(), cluster.state.catalog_version
        if not version:
            change_catalog(members, "CREATE", ())
        with _explaining_rejection(self.request):
            set_entries(members, {**self.request, "IFVERSION": str(version or 1)})
        cluster.fence_other_runs()


def plan_store(spec: ClusterSpec, cluster: Observation, allowed: Collection[Risk] = ()) -> StoreSpec | None:
    """Return the change that makes a file the desired state, or None. Raise PlanError if the nodes reject it."""
    state, members = cluster.state, [*cluster.topology.members.values()]
    catalog, previous = state.catalog, ClusterSpec.find_stored(state.catalog)
    request = {NAME: spec.name, SPEC: spec.encode(), **spec.entries}
    for name, count in spec.replica_minimums.items():
        if state.owners and count > int(catalog.get(name, 0)):
            del request[name]  # The planner raises it once the replicas exist.
    dropped = {*(previous.entry_names if previous else ())} & catalog.keys() - {*spec.entries, *_KEPT}
    if USERS in dropped:
        request[USERS] = ""
    request["UNSET"] = " ".join(sorted(dropped - {USERS}))
    # No user may disable itself. So `default` first creates the operator's user, who then does the rest.
    if is_partial := cluster.is_anonymous and f"user {cluster.user} " in request.get(USERS, ""):
        request[USERS] = re.sub(rf"(?m)^user {DEFAULT_USER} .*", "", request[USERS])
    with _explaining_rejection(request):
        writes = preview_entries(members, request)
    if not (changes := {name: value for name, value in writes.items() if value != catalog.get(name)}):
        return None
    is_sync = spec.durability == "sync" if spec.durability else state.is_sync
    _require_enough_replicas(spec, cluster, writes, is_sync=is_sync)
    if is_sync and not (state.is_sync and sum(node.is_member for node in state.nodes) == 2):  # A pair may stay one.
        require_third_voter(spec)
    current = read_settings(members[0].connection, changes) | {NAME: "", **catalog}
    lines = [*_describe_layout(previous, spec), *_describe_entries(current, changes)]
    losses = (
        *list_setting_losses(cluster.topology, writes),
        *_list_member_losses(spec, state),
        *list_revocation_losses(members, request),
    )
    return StoreSpec(
        (*lines, "store the desired state"), request | encode_allowed(allowed), changes, losses, is_partial
    )


def _require_enough_replicas(
    spec: ClusterSpec, cluster: Observation, changed: Collection[str], *, is_sync: bool
) -> None:
    """Raise PlanError if a setting that the file leaves alone needs more replicas than the file asks for."""
    for primary in cluster.topology.primaries:
        for name, count in read_settings(primary.connection, REPLICA_MINIMUMS).items():
            applies = name not in (*changed, *spec.entries) and (is_sync or name != "min-sync-replicas")
            if applies and int(count) > spec.replicas:
                raise PlanError(
                    f"replicas: with {spec.replicas}, all writes would fail, because {primary.address} has "
                    f"{name} {count}. Give a lower value under [settings]."
                )


def _list_member_losses(spec: ClusterSpec, state: ClusterState) -> Iterator[Loss]:
    # A copy of a cluster's file gets new addresses, but keeps the name and, by mistake, one old address.
    members = [node for node in state.nodes if node.is_member and node.is_up]
    kept = sum(node.is_listed for node in members)
    if 2 * kept < len(members) and 2 * kept <= len(spec.nodes):
        yield Loss(
            Risk.MAJORITY,
            f"the file keeps only {kept} of the {len(members)} members of '{spec.name}', and moves its keys elsewhere",
            "If this is the right cluster, add the new nodes in one change and remove the old nodes in another",
        )


def _describe_layout(old: ClusterSpec | None, new: ClusterSpec) -> Iterator[str]:
    for key in ("shards", "replicas", "durability"):
        if (before := getattr(old, key, None)) != (after := getattr(new, key)):
            yield _describe_change(key, before, after)
    if old:
        yield from (f"nodes: + {each}" for each in new.nodes if each not in old.nodes)
        yield from (f"nodes: - {each}" for each in old.nodes if each not in new.nodes)


def _describe_entries(old: Mapping[str, str], changes: Mapping[str, str | None]) -> Iterator[str]:
    for name, value in changes.items():
        if name == USERS:
            yield from _describe_users(old.get(USERS, ""), value or "")
        elif name in SECRET_LINES:
            yield f"{name}: changes (redacted)"
        elif name != SPEC and value != old.get(name):
            unit = " bytes" if name == "maxmemory" and value else ""
            yield _describe_change(name, old.get(name), value) + unit


def _describe_users(old_text: str, new_text: str) -> Iterator[str]:
    old, new = (dict(re.findall(r"(?m)^user (\S+) (.*)", text)) for text in (old_text, new_text))
    for name in sorted({name for name, _ in old.items() ^ new.items()}):
        before, after = (re.sub(r" #\w{64}", "", each[name]) if name in each else None for each in (old, new))
        if before != after:
            yield _describe_change(f"user {name}", before, after)
        else:
            yield f"user {name}: {'no' if new[name] == after else 'new'} password"


def _describe_change(name: str, *values: object) -> str:
    return f"{name}: " + " -> ".join("(unset)" if each is None else str(each) or '""' for each in values)


@contextmanager
def _explaining_rejection(request: Mapping[str, str]) -> Iterator[None]:
    """Turn a node's final rejection, which refers to users by their line numbers, into a PlanError."""
    try:
        yield
    except NodeRefused as error:
        if error.code not in ("ERR", "NOPERM"):
            raise
        lines = request.get(USERS, "").split("\n")
        text = error.message.removeprefix("ERR ").partition("WARNING")[0].strip()
        text = re.sub(r"users:(\d+):", lambda at: f"users.{lines[int(at[1]) - 1].split()[1]}:", text)
        raise PlanError(f"the file was rejected: {text}") from None
