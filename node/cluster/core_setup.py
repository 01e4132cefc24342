"""Create the cluster core from nodes.conf and the node's directives, and keep it in step with CONFIG SET."""

import ipaddress
import logging

from pyredis_cluster.gossip.core import ClusterCore
from pyredis_cluster.gossip.model.config import ClusterConfig
from pyredis_cluster.gossip.model.interfaces import LocalReplication
from pyredis_cluster.gossip.model.member import NOFAILOVER, WITNESS, NodeRecord
from pyredis_cluster.gossip.model.messages import Keyring
from pyredis_cluster.gossip.model.nodes_conf import BUS_PORT_OFFSET, SavedState

from ..config.config import Config
from ..execution.context import NodeContext
from ..host.system import HOST
from ..networking.listeners import ListenError
from .datagrams import BusSockets
from .driver import CoreDriver
from .duplicates import describe_duplicate, is_running_elsewhere
from .secret import BusSecret

log = logging.getLogger("pyredis")

NODE_TIMEOUT_MIN_MS = 20
ID_BYTES = 20
PORT_MAX = 65535
CORE_DIRECTIVES = (
    "cluster-node-timeout",
    "cluster-busy-timeout",
    "cluster-allow-data-loss",
    "cluster-allow-insecure-bus",
    "min-sync-replicas",
    "cluster-require-full-coverage",
    "cluster-allow-replica-migration",
    "cluster-migration-barrier",
    "cluster-replica-no-failover",
    "cluster-replica-validity-factor",
    "replica-priority",
    "cluster-announce-ip",
    "cluster-announce-port",
    "cluster-announce-tls-port",
    "cluster-announce-bus-port",
    "cluster-announce-hostname",
    "cluster-announce-human-nodename",
    "availability-zone",
    "repl-ping-replica-period",
    "port",
    "tls-port",
    "tls-replication",
)


def bind_sockets(config: Config, secret: BusSecret) -> BusSockets:
    """Bind the UDP port of the bus, or raise ListenError."""
    port = config.cluster_port or (config.tls_port if config.tls_cluster else config.port) + BUS_PORT_OFFSET
    if not 0 < port <= PORT_MAX:
        raise ListenError("Redis port number too high for cluster mode. Use a port lower than 55536.")
    try:
        return BusSockets(list(config.bind) or ["*", "-::*"], port, secret.allows_peer)
    except OSError as error:
        raise ListenError(f"Failed listening on port {port} (cluster bus): {error.strerror}") from None


def find_own_record(saved: SavedState | None, sockets: BusSockets, keyring: Keyring) -> NodeRecord:
    """Return this node's saved record, or one with a new ID. Raises ListenError if another process has its ID."""
    if saved is None:
        record = NodeRecord(HOST.random_hex(ID_BYTES), shard_id=HOST.random_hex(ID_BYTES))
        log.info("No cluster configuration found, I'm %s", record.id)
    else:
        record = saved.records[saved.my_id]
        log.info("Node configuration loaded, I'm %s", record.id)
        if len(saved.records) > 1 and is_running_elsewhere(record, sockets, keyring):
            raise ListenError(describe_duplicate(record))
    return record


def create_core(
    context: NodeContext, record: NodeRecord, *, saved: SavedState | None, data: LocalReplication
) -> ClusterCore:
    """Return the core, or raise ListenError if the directives contradict the record."""
    config = context.config
    if config.cluster_witness and (record.slots or record.primary_id):
        raise ListenError("cluster-witness yes: this node owns slots or is a replica; run CLUSTER RESET first")
    is_formed = saved is not None and any(each.slots for each in saved.records.values())  # See `_follow_mode`.
    ours = ClusterConfig(
        tags_prove_membership=bool(config.cluster_secret or config.cluster_secret_file),
        sync_durability=config.cluster_durability == "sync" and not is_formed,
        unsharded_databases=sum(1 << number for number in config.cluster_unsharded_databases),
    )
    _read_config(config, ours)
    return ClusterCore(ours, record, context.keyspace.rng, CoreDriver.now_ms(), data, saved)


def follow_config(driver: CoreDriver, config: Config, bus_port: int) -> None:
    """Announce this node's addresses and flags, and pass later changes of CORE_DIRECTIVES to the core."""

    def on_change() -> None:
        _read_config(config, driver.core.config)
        with driver.changing() as core:
            core.roles.follow_primary()  # A change of tls-replication changes the primary's port.
            core.advance(driver.now_ms())
            _announce(core, config, bus_port)

    _announce(driver.core, config, bus_port)
    for name in CORE_DIRECTIVES:
        config.on_change(name, on_change)
    _follow_mode(driver, config)


def _follow_mode(driver: CoreDriver, config: Config) -> None:
    """Let `cluster-durability` choose the mode of a new cluster. Once any member has slots, it only shows the mode."""
    # 1. An async cluster has recorded no mode. 2. A node with the default joins or restarts. 3. It claims a slot.
    core = driver.core
    own = shown = config.cluster_durability

    def on_config_set() -> None:
        nonlocal own, shown
        own = shown = config.cluster_durability
        core.config.sync_durability = own == "sync"

    def update() -> None:
        nonlocal shown
        if core.durability.mode_epoch or any(node.record.slots for node in core.nodes.values()):
            mode = "sync" if core.durability.is_sync else "async"
        else:
            mode = own if len(core.nodes) == 1 else shown  # A cluster keeps its mode if all slots are deleted.
        if mode != shown:
            config.cluster_durability = shown = mode
        core.config.sync_durability = mode == "sync"

    config.on_change("cluster-durability", on_config_set)
    driver.after_effects.append(update)


def _read_config(config: Config, ours: ClusterConfig) -> None:
    ours.node_timeout_ms = max(NODE_TIMEOUT_MIN_MS, config.cluster_node_timeout)
    ours.require_full_coverage = config.cluster_require_full_coverage
    ours.allow_replica_migration = config.cluster_allow_replica_migration
    ours.migration_barrier = config.cluster_migration_barrier
    ours.replica_no_failover = config.cluster_replica_no_failover
    ours.replica_validity_factor = config.cluster_replica_validity_factor
    ours.repl_ping_replica_period_ms = config.repl_ping_replica_period * 1000
    ours.announce_ip = config.cluster_announce_ip or _only_address(config.bind)
    ours.min_sync_replicas = config.min_sync_replicas
    ours.allow_data_loss = config.cluster_allow_data_loss
    ours.tls_replication = config.tls_replication


def _announce(core: ClusterCore, config: Config, bus_port: int) -> None:
    """Update this node's record from the configuration."""
    record = core.myself.record
    ip = core.config.announce_ip or record.ip
    flags = NOFAILOVER * config.cluster_replica_no_failover | WITNESS * config.cluster_witness
    wanted = {
        "ip": ip,
        "port": config.cluster_announce_port or config.port,
        "tls_port": config.cluster_announce_tls_port or config.tls_port,
        "bus_port": config.cluster_announce_bus_port or bus_port,
        "hostname": config.cluster_announce_hostname,
        "human_nodename": config.cluster_announce_human_nodename,
        "zone": config.availability_zone,
        "priority": config.replica_priority,
        "flags": flags | record.flags & ~(NOFAILOVER | WITNESS),
    }
    if any(getattr(record, name) != value for name, value in wanted.items()):
        core.change_self(**wanted)


def _only_address(bind: list[str]) -> str:
    """Return the address in `bind` if it names exactly one. Otherwise return "", and MEET will supply it."""
    if len(bind) != 1:
        return ""
    try:
        address = ipaddress.ip_address(bind[0].removeprefix("-"))
    except ValueError:
        return ""
    return "" if address.is_unspecified else str(address)
