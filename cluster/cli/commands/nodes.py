"""The `add-node`, `del-node` and `failover` commands."""

from collections.abc import Collection
from contextlib import closing, suppress
from dataclasses import replace
from typing import NamedTuple

import click

from ..._util import interrupts
from ..._util.invocation import format_command
from ...admin.connections import Access, AdminConnection
from ...admin.evictions import list_placement_losses
from ...admin.losses import Risk, require_allowed
from ...admin.membership import (
    add_node,
    choose_primary,
    describe_occupied,
    fail_over,
    forget_node,
    prepare_node,
)
from ...admin.persistence import list_departure_losses
from ...admin.plan import Address
from ...admin.recovery import choose_successor
from ...admin.sentinel import fail_over_group
from ...admin.settings import find_missing_settings
from ...admin.topology import Member, NodeView, Topology, read_member
from ...errors import LaunchError, NodeRefused, OperatorError
from ...local.launcher import LaunchedNode
from ...local.locate import find_named_node
from ...local.target import Target
from ..options import Endpoint, Operator, allow_options, endpoint_value, with_target


class _Joining(NamedTuple):
    """The options of `add-node` that apply to both a local and a remote node."""

    replica: bool
    replica_of: str | None
    allowed: frozenset[Risk]


@click.command("add-node")
@click.argument("new", required=False, type=endpoint_value, metavar="[HOST:PORT|URL]")
@click.option("--port", type=int, help="Port of the new local node.  [default: the next free one]")
@click.option("--replica", is_flag=True, help="Add it as a replica of the primary with the fewest replicas.")
@click.option("--replica-of", metavar="NODE", help="Add it as a replica of this primary.")
@allow_options(Risk.DATA, Risk.EVICTION)
@with_target
def add_node_command(
    operator: Operator,
    target: Target,
    new: Endpoint | None,
    port: int | None,
    replica: bool,
    replica_of: str | None,
    allowed: frozenset[Risk],
) -> None:
    """Add the empty node at HOST:PORT, or start a new local node.

    It gets the cluster's users and settings, and by default becomes a primary without slots. If it has a password
    other than the cluster's, give that in a redis:// URL.
    """
    if new is not None and port is not None:
        raise click.UsageError("--port is for a new local node and cannot be combined with HOST:PORT")
    options = _Joining(replica, replica_of, allowed)
    with target.lock(), target.read() as topology:
        if new is not None:
            member = _join(operator, target, topology, new, options)
        else:
            member = _start_and_join(operator, target, topology, port, options)
        role = "a replica" if not member.is_primary else "an empty primary"
        operator.console.print(f"{member.address} ({member.node_id[:8]}) joined the cluster as {role}")
        if member.is_primary:
            command = format_command("rebalance", "--use-empty-primaries", *target.where)
            operator.console.print(f"Run `{command}` to give it slots.", soft_wrap=True)


def _start_and_join(
    operator: Operator, target: Target, topology: Topology, port: int | None, options: _Joining
) -> Member:
    """Start a new local node and add it. The caller holds the directory's lock."""
    local = target.require_local()
    with operator.console.status("starting the node"):
        node = target.start_new_node(topology, port if port is not None else local.next_port())
    address = Address(local.host, node.port)
    try:
        primary = _prepare(operator, target.access, topology, address, options)
    except BaseException:
        local.remove_node(node)
        raise
    try:
        return _invite(operator, target.access, topology, address, primary)
    except BaseException:  # An invitation may be on its way, even if no node shows the new member yet.
        add, remove = (format_command(name, address, *target.where) for name in ("add-node", "del-node"))
        operator.console.print(
            f"{address} is not fully set up. If it has joined, `{remove}` removes it. Otherwise, run `{add}`.",
            soft_wrap=True,
        )
        raise


def _join(operator: Operator, target: Target, topology: Topology, new: Endpoint, options: _Joining) -> Member:
    """Add a running, empty node. It has the login in its URL, or else the cluster's, or none."""
    access = replace(new.access, tls=target.access.tls)
    if access.password is None:
        with suppress(NodeRefused), closing(target.access.connect(new.address)):
            access = target.access
    primary = _prepare(operator, access, topology, new.address, options)
    return _invite(operator, access, topology, new.address, primary)


def _invite(operator: Operator, access: Access, topology: Topology, address: Address, primary: Member | None) -> Member:
    with AdminConnection(address, access) as connection, operator.console.status("joining"):
        member = add_node(topology, connection, primary)
        if not member.myself.is_witness and (names := ", ".join(find_missing_settings(topology, connection))):
            operator.console.print(
                f"{address} differs from most nodes in {names}. Use `config set` to give all the same.", style="yellow"
            )
    return member


def _prepare(
    operator: Operator, access: Access, topology: Topology, address: Address, options: _Joining
) -> Member | None:
    """Set a node up without inviting it, and return the primary that it is to follow, if any."""
    primary: Member | None = None
    if options.replica_of is not None:
        primary = topology.find(options.replica_of)
        if not primary.is_primary:
            raise OperatorError(f"{primary.address} is a replica, not a primary")
    with AdminConnection(address, access) as connection:
        member = read_member(connection)
        if problem := describe_occupied(member):
            raise OperatorError(problem)
        if options.replica and primary is None:
            primary = choose_primary(topology, member.location)
        require_allowed(list_placement_losses(topology, member, primary=primary), options.allowed)
        if names := ", ".join(prepare_node(topology, member)):
            operator.console.print(
                f"{address} lacked the cluster's {names}. The catalog now has them, and overrides the nodes' files."
            )
    return primary


@click.command("del-node")
@click.argument("name", metavar="NODE")
@click.option("--keep-process", is_flag=True, help="Empty a local node and leave it running.")
@allow_options(Risk.DATA, Risk.MAJORITY)
@with_target
def del_node_command(
    operator: Operator, target: Target, name: str, keep_process: bool, allowed: frozenset[Risk]
) -> None:
    """Remove a node that has no slots from the cluster.

    A local node is also stopped, and its files are kept until `destroy`. A node that keeps running is emptied.
    """
    # An interrupted removal could not be repeated, because the cluster may have forgotten the node.
    with target.lock(), target.read() as topology, interrupts.deferred():
        launched = _find_leftover(target, name, topology.views.values())
        if launched is None:
            node_id = topology.find_id(name)
            launched = target.local.find_node(node_id) if target.local is not None else None
            if member := topology.members.get(node_id):
                shard = topology.shard_of(member.myself.primary_id or "")
                require_allowed(list_departure_losses(member, shard), allowed)
            will_stop = launched is not None and not keep_process
            address = forget_node(topology, node_id, allowed=allowed, will_stop=will_stop)
            operator.console.print(f"{address or node_id} was removed from the cluster")
            if not will_stop and (absent := topology.unreachable.get(node_id)):
                operator.console.print(f"It was not reset, and keeps its keys and passwords. {absent}", soft_wrap=True)
            remaining = [view for view in topology.views.values() if view.node_id != node_id]
            launched = launched or _find_leftover(target, str(address or node_id), remaining)
        else:
            operator.console.print(f"{name} had already left the cluster")
        if launched is None or keep_process:
            return
        if (kept := target.remove_local_node(launched)).exists():
            operator.console.print(f"The files of node {launched.port} are kept in {kept}", soft_wrap=True)


def _find_leftover(target: Target, name: str, members: Collection[NodeView]) -> LaunchedNode | None:
    """Return the named local node if it is stopped and is none of `members`. It may have lost the file with its ID."""
    try:
        node = find_named_node(local := target.require_local(), name)
    except LaunchError:
        return None
    if node.alive or any(view.address and view.address.port == node.port for view in members):
        return None
    return None if any(local.find_node(view.node_id) is node for view in members) else node


@click.command()
@click.argument("name", metavar="NODE")
@click.option("--force", "mode", flag_value="FORCE", help="Do not wait for the primary. Writes may be lost.")
@click.option("--takeover", "mode", flag_value="TAKEOVER", help="Also skip the election, if there is no majority.")
@click.option("--dry-run", is_flag=True, help="Show which replica would be promoted.")
@allow_options(Risk.DATA, Risk.EVICTION)
@with_target
def failover(
    operator: Operator, target: Target, name: str, mode: str | None, dry_run: bool, allowed: frozenset[Risk]
) -> None:
    """Promote a replica to primary.

    NODE is the replica to promote, or the primary to replace. Under Sentinel, it must be the primary.
    """
    if target.has_sentinels:
        if mode or dry_run or allowed:
            raise click.UsageError("--force, --takeover, --dry-run and the --allow-* flags need cluster mode")
        _fail_over_group(operator, target, name)
        return
    with target.read() as topology:
        if dry_run:
            replica = choose_successor(topology, _find_failover_target(topology, name), mode, allowed=allowed)
            primary = replica.views.get(replica.myself.primary_id or "", replica.myself)
            operator.console.print(
                f"{replica.address} would replace {primary.address} as the primary of {primary.slot_count} slots"
            )
            return
        with operator.console.status("failing over"):
            promoted = fail_over(topology, _find_failover_target(topology, name), mode, allowed=allowed)
        operator.console.print(
            f"{promoted.address} ({promoted.node_id[:8]}) is now the primary of {promoted.myself.slot_count} slots"
        )
        if promoted.sync_state == "halted":
            operator.console.print(
                f"It cannot serve them yet. Run `{format_command('check', *target.where)}`.", soft_wrap=True
            )


def _fail_over_group(operator: Operator, target: Target, name: str) -> None:
    local, primary = target.require_local(), target.read_group().require_primary()
    if find_named_node(local, name).port != primary.port:
        command = format_command("failover", primary.port, *target.where)
        raise OperatorError(f"{name} is not the primary. Sentinel chooses the replica itself: run `{command}`.")
    with operator.console.status("failing over"):
        promoted = fail_over_group(local.running_addresses(), target.access)
    operator.console.print(f"{promoted} is now the primary")


def _find_failover_target(topology: Topology, name: str) -> str:
    """Return a node's ID. If a dead node and its replacement share an address, the replacement is meant."""
    try:
        return topology.find(name).node_id
    except OperatorError:
        return topology.find_id(name)
