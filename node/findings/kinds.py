"""Every kind of finding. After a change, run `make alerts` to regenerate the alert rules."""

from enum import Enum, unique
from typing import Literal, NamedTuple

Severity = Literal["problem", "warning", "note"]
"""A problem fails `check`. A note is a figure that needs no action."""
Scope = Literal["node", "cluster", "tools"]
"""A node exports the findings about itself and about its cluster. Only the tools can make the others."""


@unique
class Kind(Enum):
    """The kinds in the order in which they are shown. Their names are public, in lower case."""

    def __init__(self, severity: Severity, scope: Scope, summary: str, remedy: str = "") -> None:
        self.severity = severity
        self.scope = scope
        self.summary = summary
        self.remedy = remedy

    def __str__(self) -> str:
        return self.name.lower()

    # fmt: off
    NODE_UNREACHABLE = (
        "problem", "tools", "A node is unreachable",
        "Start the node, or correct the error: check the network, the certificates and the login.",
    )
    MAJORITY_LOST = (
        "problem", "cluster", "No majority of the voters responds",
        "Start the stopped nodes, or repair the network. No failover is possible until then.",
    )
    NO_LEADER = (
        "problem", "cluster", "A shard has no leader",
        "Start the shard's stopped nodes. If they are gone for good, run the command that `check` names.",
    )
    NOT_JOINED = (
        "problem", "node", "A node belongs to no cluster",
        "The node is new, or has lost its files. Add it with `apply` or `add-node`.",
    )
    BROKEN_SLOTS = (
        "problem", "cluster", "Slots have no single owner",
        "Run `pyredis-cluster fix` to repair the slots.",
    )
    CLUSTER_DOWN = (
        "problem", "node", "A node rejects commands with CLUSTERDOWN",
        "Solve the other problems first. The node's CLUSTER INFO has the cause as cluster_state_reason.",
    )
    PEERS_FAILING = (
        "problem", "tools", "A node cannot reach others",
        "If those nodes are running, check that their bus ports are open for UDP and TCP.",
    )
    SLOT_MAPS_DIFFER = (
        "problem", "tools", "The nodes disagree on the slot map",
        "If this lasts, check the nodes' bus connections.",
    )
    SEPARATE_CLUSTER = (
        "problem", "tools", "A member acts as a cluster of its own",
        "Back up its keys, stop it, and run `check` again. To add it back, start it in an empty directory.",
    )
    DIRECTORY_LOST = (
        "problem", "tools", "A local node has lost its directory",
        "Do not stop the node before you have a backup.",
    )
    DAMAGED_FILES = (
        "problem", "node", "A node has damaged data files",
        "Its log says which. Check its volume. If files are damaged and the shard has no good copy, stop the node and "
        "run `inspect --repair` on its directory.",
    )
    SET_ASIDE_FAILED = (
        "problem", "node", "A node cannot save writes that only it may have",
        "Repair the node's disk, and do not stop or reset the node.",
    )
    UNHEALTHY_COPY = (
        "problem", "node", "A node cannot save or apply writes",
        "See the node's log. Free some disk space, or replace a primary with `failover`.",
    )
    OUT_OF_MEMORY = (
        "problem", "node", "A primary rejects writes for lack of memory",
        "Raise maxmemory, delete keys or add shards.",
    )
    TOO_FEW_REPLICAS = (
        "problem", "node", "A primary rejects writes for lack of replicas",
        "Start or add a replica (`add-node --replica-of`), or lower min-sync-replicas or min-replicas-to-write.",
    )
    REPLICA_LINK_DOWN = (
        "problem", "node", "A replica does not follow its primary",
        "If the primary is down, solve that first. Otherwise wait for a full sync, or see the replica's log.",
    )
    REPLICA_DIFFERS = (
        "problem", "tools", "A replica's data does not match its primary's",
        "Replace a replica that differs, with `del-node` and `add-node`.",
    )
    CERTIFICATE_EXPIRED = (
        "problem", "node", "A node's certificate has expired",
        "Renew the certificate in tls-cert-file or tls-client-cert-file.",
    )
    CATALOG_NOT_APPLIED = (
        "problem", "node", "The catalog is not in effect on a node",
        "See the node's log. Remove the cause there, or change the entry with `config set` or `acl apply`.",
    )
    USERS_DIFFER = (
        "problem", "tools", "The nodes have different users",
        "Run `acl apply`.",
    )
    AOF_OFF_UNCONFIRMED = (
        "problem", "tools", "Sync mode lacks an AOF, and not by choice",
        "Turn the AOF on, or accept the risk with `config set appendonly no`.",
    )
    INTERNAL_ERRORS = (
        "problem", "node", "A node has survived a bug",
        "Report the tracebacks in the node's log. CONFIG RESETSTAT clears the count.",
    )
    MAJORITY_AT_RISK = (
        "warning", "cluster", "The majority survives no further failure",
        "Start or remove the dead voters. With only two nodes, add a third or a witness.",
    )
    MAJORITY_IN_ONE_ZONE = (
        "warning", "cluster", "The majority does not survive the loss of one zone or host",
        "Add a node or a witness elsewhere, until each zone and host has fewer than half of the voters.",
    )
    DEAD_VOTER = (
        "warning", "cluster", "A dead node still counts as a voter",
        "Start the node. If it is gone for good, remove it with `apply` or `del-node`.",
    )
    NO_REPLICA = (
        "warning", "cluster", "A shard has no running replica",
        "Start a replica, or add one with `apply` or `add-node --replica-of`.",
    )
    SHARD_IN_ONE_ZONE = (
        "warning", "cluster", "One zone or host holds a whole shard",
        "Add a replica elsewhere, or run `apply` to spread the copies.",
    )
    SHARD_UNEVEN = (
        "warning", "cluster", "One zone or host holds more of a shard than necessary",
        "Swap a replica with another shard (CLUSTER REPLICATE).",
    )
    PRIMARIES_IN_ONE_ZONE = (
        "warning", "cluster", "One zone or host holds all primaries",
        "Run `apply` to spread the primaries, or promote a replica elsewhere with `failover`.",
    )
    SYNC_WITHOUT_AOF = (
        "warning", "node", "A node in sync mode has no AOF",
        "Run `config set appendonly yes appendfsync always`.",
    )
    SYNC_WITHOUT_FSYNC = (
        "warning", "tools", "A node in sync mode replies before its disk has the write",
        "Run `config set appendfsync always`, or accept the risk by setting another value with `config set`.",
    )
    REPLICA_OUT_OF_SYNC = (
        "warning", "node", "A replica is not in the in-sync set",
        "The replica rejoins once it has caught up. If it does not, see its log.",
    )
    DATA_LOSS_ALLOWED = (
        "warning", "node", "The safeguards of sync mode are off",
        "Run `CONFIG SET cluster-allow-data-loss no` on the node.",
    )
    DURABILITY_DIFFERS = (
        "warning", "tools", "The nodes disagree on a setting of sync mode",
        "Use `config set` to give all the same. If that does not help, check their bus connections.",
    )
    SETTINGS_DIFFER = (
        "warning", "tools", "The nodes have different settings",
        "A failover or a reshard would change how keys are treated. Give all nodes the same value with `config set`.",
    )
    MODULES_DIFFER = (
        "warning", "tools", "The nodes have different modules",
        "Load the same version on all nodes, or its data may fail to replicate or migrate.",
    )
    LIBRARY_DISABLED = (
        "warning", "node", "A node has disabled a function library",
        "FUNCTION LIST on the node shows the error. Load a corrected library with `functions load --replace`.",
    )
    CATALOG_OVERRIDDEN = (
        "warning", "node", "A local command has overridden the catalog",
        "Set the value that you want with `config set` or `acl apply`.",
    )
    CATALOG_UNREADABLE = (
        "warning", "tools", "Users and settings could not be checked",
        "Log in as a user who may run CATALOG STATUS, ACL LIST and CONFIG GET.",
    )
    MEMORY_LIMIT_RAISED = (
        "warning", "node", "A cache stays over its maxmemory after an operator's step",
        "Raise maxmemory, add shards, or accept the loss with `config set maxmemory LIMIT --allow-eviction`.",
    )
    SLOW_DISK = (
        "warning", "node", "A node's disk is slow",
        "Give the node a faster or less busy disk. Then run CLUSTER SAVECONFIG on it twice, to measure again.",
    )
    CLOCK_SKEW = (
        "warning", "tools", "The nodes' clocks differ",
        "Synchronize the hosts' clocks with NTP, or keys expire early or late after a failover.",
    )
    CERTIFICATE_EXPIRING = (
        "warning", "node", "A node's certificate expires soon",
        "Renew the certificate in tls-cert-file or tls-client-cert-file.",
    )
    SET_ASIDE_COPY = (
        "warning", "node", "A node has set aside a copy of its data",
        "Recover what you need from the node's set-aside-* files, then delete them.",
    )
    MOVED_KEYS_KEPT = (
        "warning", "node", "A node has kept keys that MIGRATE may have lost",
        "To restore missing keys, send each file to the slot's owner with `redis-cli --pipe`. Then delete it.",
    )
    IMPORT_UNFINISHED = (
        "warning", "cluster", "An import is unfinished",
        "Finish it with `import SOURCE --cutover`, or end it with `import --abandon`.",
    )
    BACKUP_OVERDUE = (
        "warning", "cluster", "The cluster has no recent backup",
        "Run `backup`, or change cluster-backup-max-age with `config set`. 0 turns this warning off.",
    )
    MAJORITY_MARGIN = ("note", "tools", "How many more failures the majority survives")
    BACKUP_AGE = ("note", "tools", "The age of the last backup")
    # fmt: on


class Finding(NamedTuple):
    """One occurrence. `detail` names the nodes and values concerned."""

    kind: Kind
    detail: str

    def __str__(self) -> str:
        return f"{self.detail}. {self.kind.remedy}"
