"""What a seed chooses before anything runs: the topology, the modes, the directives and the buffer sizes."""

from dataclasses import dataclass, field, replace
from importlib import import_module
from random import Random
from typing import Literal, Self

from .machine.disk import PAGE_BYTES

Topology = Literal["cluster", "sentinel", "standalone"]
Persistence = Literal["none", "rdb", "no", "everysec", "always"]
"""No files, snapshots, or an AOF with this `appendfsync`."""

TIMEOUT_MS = 500
"""When a silent node counts as failed, unless the machines are slow. A longer time would only add idle work."""
SYNC_RATE = 0.7
"""The share of the clusters that are in sync mode."""
PASSWORD = "secret"
CLUSTER_SECRET = "0123456789abcdef0123456789abcdef"
SESSION_USER = "session"

_DIRECTIVES: dict[str, list[object]] = {
    "aof-timestamp-enabled": ["no", "yes"],
    "aof-use-rdb-preamble": ["yes", "yes", "no"],
    "auto-aof-rewrite-min-size": ["4kb", "64mb"],
    "busy-reply-threshold": [20, 5000],
    "cluster-require-full-coverage": ["no", "no", "yes"],
    "cluster-secret": ['""', CLUSTER_SECRET],
    "cluster-unsharded-databases": ['""', 1],
    "maxmemory": [0, "1gb"],
    "maxmemory-policy": ["noeviction", "volatile-random", "volatile-lru"],
    "hash-max-listpack-entries": [2, 128],
    "list-max-listpack-size": [2, -2],
    "repl-backlog-size": [1, "1mb"],
    "repl-diskless-load": ["disabled", "on-empty-db", "swapdb"],
    "repl-diskless-sync": ["yes", "no"],
    "set-max-intset-entries": [2, 512],
    "set-max-listpack-entries": [3, 128],
    "stream-node-max-entries": [2, 100],
    "zset-max-listpack-entries": [2, 128],
}
_COMMON_DIRECTIVES = {
    "cluster-allow-insecure-bus": "yes",
    "cluster-databases": 3,
    "databases": 3,
    "user": f"{SESSION_USER} on >{PASSWORD} ~session:* &* +@all",
}
SHORT_TIMES = {
    "cluster-busy-timeout": 2 * TIMEOUT_MS,
    "cluster-node-timeout": TIMEOUT_MS,
    "gateway-retry-ms": TIMEOUT_MS,
    "repl-diskless-sync-delay": 0,
    "repl-ping-replica-period": 1,
    "repl-timeout": 3,
    "tcp-keepalive": 2,
}
SLOW_TIMEOUTS_MS = {0.15: 5000, 0.4: 5000, 1.0: 10_000}
"""The longest fsync or round trip of a slow seed in seconds, and the node timeout that suits it."""
_SENTINEL_TIMING = {
    "info-period": 1000,
    "ping-period": 200,
    "ask-period": 200,
    "publish-period": 400,
    "tilt-trigger": 700,
    "tilt-period": 1000,
    "min-link-reconnect-period": 1000,
}
_SMALL_LIMITS = {
    "execution.commit.barrier.CONNECTION_MAX_BYTES": 16,
    "execution.commit.barrier.UNCOMMITTED_MAX_BYTES": 128,
    "execution.commit.last_writes.INDEXED_MAX_BYTES": 512,
    "replication.primary_link.UNSYNCED_MAX_BYTES": 256,
    "cluster.migration.incoming.READ_BYTES": 100,
    "cluster.migration.migrations.OUTGOING_ACTIVE_MAX": 1,
    "cluster.migration.outgoing.HANDOFF_BACKLOG_BYTES": 200,
    "cluster.migration.outgoing.WINDOW_BYTES": 300,
    "cluster.migration.purge.KEYS_PER_DEL": 2,
    "cluster.migration.snapshot.INLINE_MAX_ARGUMENTS": 0,
    "cluster.migration.snapshot.PIPELINE_BYTES": 200,
    "cluster.migration.tail.PIPELINE_BYTES": 100,
    "execution.connection.TIME_SLICE_NS": 10_000,
    "networking.reactor.EVENTS_PER_POLL": 4,
    "networking.resolver.LOOKUPS_MAX": 2,
    "persistence.aof.blocks.READ_BYTES": 100,
    "persistence.aof.load.READ_BYTES": 500,
    "persistence.aof.manager.POSTPONED_MAX_MS": 0,
    "persistence.aof.manager.SYNC_INTERVAL_MS": 50,
    "persistence.aof.manager.WRITEBACK_MS": 20,
    "persistence.aof.rewrite.CHUNK_BYTES": 500,
    "persistence.aof.writer.WRITE_MAX_BYTES": 50,
    "persistence.rdb.batch.FULL_BYTES": 100,
    "persistence.rdb.load.READ_BYTES": 500,
    "persistence.rdb.writer.CHUNK_BYTES": 500,
    "replication.full_sync.PIPE_READ_BYTES": 500,
    "replication.replica_link.SNAPSHOT_OUTPUT_HIGH_BYTES": 100,
    "replication.replica_link.STREAM_OUTPUT_HIGH_BYTES": 100,
    "storage.journal.backlog.BLOCK_MIN_BYTES": 256,
    "storage.journal.backlog.SIZE_MIN_BYTES": 256,
    "storage.types.rewrite.ELEMENTS_MAX": 4,
}
"""Constants of node/ that a seed may lower, so that little data takes the paths of much (FoundationDB: knobs)."""
_THROUGHPUT_LIMITS = ("incoming.READ_BYTES", "WINDOW_BYTES", "HANDOFF_BACKLOG_BYTES", "STREAM_OUTPUT_HIGH_BYTES")
"""Slow seeds do not lower these. A link that carries 100 bytes per fsync or round trip would never catch up."""


@dataclass(frozen=True)
class SentinelSettings:
    """How many Sentinels there are, with their options of SENTINEL SET and of SENTINEL DEBUG."""

    count: int = 3
    quorum: int = 2
    down_after_ms: int = TIMEOUT_MS
    failover_timeout_ms: int = 4 * TIMEOUT_MS
    timing: dict[str, int] = field(default_factory=_SENTINEL_TIMING.copy)
    has_read_only_configs: bool = False

    @property
    def options(self) -> dict[str, int]:
        timeouts = {"down-after-milliseconds": self.down_after_ms, "failover-timeout": self.failover_timeout_ms}
        return {"quorum": self.quorum, **timeouts}

    def slow_down(self, factor: int) -> Self:
        return replace(
            self,
            down_after_ms=factor * self.down_after_ms,
            failover_timeout_ms=factor * self.failover_timeout_ms,
            timing={name: factor * duration_ms for name, duration_ms in self.timing.items()},
        )


@dataclass(frozen=True)
class Settings:
    """The choices of one seed.

    Attributes:
        page_bytes: The unit in which a power cut loses data. The files are small, so some seeds have small pages.
        timeout_ms: When a silent node counts as failed.
        slow_sync_s: If not 0, the longest fsync of every node throughout the run.
        slow_round_trip_s: If not 0, the longest round trip between two nodes throughout the run.
        has_neighbor: Whether a second cluster shares the network.
    """

    topology: Topology
    shards: int
    replicas: int
    is_sync: bool
    persistence: Persistence
    uses_hostnames: bool
    password: str | None
    directives: dict[str, object]
    limits: dict[str, int]
    sentinel: SentinelSettings
    page_bytes: int = PAGE_BYTES
    timeout_ms: int = TIMEOUT_MS
    slow_sync_s: float = 0
    slow_round_trip_s: float = 0
    has_neighbor: bool = False

    @classmethod
    def choose(cls, rng: Random) -> Self:
        topologies: list[Topology] = ["cluster", "sentinel", "standalone"]
        modes: list[Persistence] = ["none", "rdb", "no", "everysec", "always"]
        [topology] = rng.choices(topologies, [6, 2.5, 1.5])
        shards, replicas = rng.choice(
            {
                "cluster": [(1, 2), (2, 1), (2, 1), (2, 1), (2, 2), (3, 0), (3, 1)],
                "sentinel": [(1, 1), (1, 1), (1, 2), (1, 2), (1, 3)],
                "standalone": [(1, 0), (1, 1), (1, 2)],
            }[topology]
        )
        is_sync = topology == "cluster" and rng.random() < SYNC_RATE
        [persistence] = rng.choices(modes, [1, 3, 1, 2, 8 if is_sync else 3])
        directives = (
            {name: rng.choice(values) for name, values in _DIRECTIVES.items()} | _COMMON_DIRECTIVES | SHORT_TIMES
        )
        directives["save"] = rng.choice(["1 1", "3600 1"]) if persistence == "rdb" else '""'
        if persistence not in ("none", "rdb"):
            directives |= {"appendonly": "yes", "appendfsync": persistence, "save": rng.choice(['""', '""', "2 1"])}
        directives["cluster-durability"] = "sync" if is_sync else "async"
        if is_sync:
            directives["min-sync-replicas"] = rng.randint(0, replicas)
        if password := rng.choice([None, None, PASSWORD]):
            directives |= dict.fromkeys(["requirepass", "masterauth"], password)
        limits = {name: value for name, value in _SMALL_LIMITS.items() if rng.random() < 0.4}
        limits["persistence.snapshots.BGSAVE_RETRY_DELAY_MS"] = TIMEOUT_MS
        limits["persistence.aof.rewrite.FIRST_REWRITE_RETRY_MS"] = TIMEOUT_MS
        chosen = is_sync, persistence, rng.random() < 0.5, password
        voters = (rng.choice([3, 3, 3, 4, 5]), rng.randint(1, 3)) if topology == "sentinel" else (0, 0)
        sentinel = SentinelSettings(*voters, has_read_only_configs=topology == "sentinel" and rng.random() < 0.3)
        settings = cls(topology, shards, replicas, *chosen, directives, limits, sentinel)
        return settings._choose_machines(rng)

    def _choose_machines(self, rng: Random) -> Self:
        settings = replace(self, page_bytes=rng.choice([64, 512, PAGE_BYTES]))
        if rng.random() < 1 / 8:
            delay_s = rng.choice([*SLOW_TIMEOUTS_MS])
            sync_s, round_trip_s = rng.choice([(delay_s, 0), (0, delay_s), (delay_s, delay_s)])
            return settings.slow_down(sync_s=sync_s, round_trip_s=round_trip_s)
        return replace(settings, has_neighbor=self.is_cluster and rng.random() < 1 / 8)

    def slow_down(self, *, sync_s: float, round_trip_s: float) -> Self:
        """Return these settings for slow machines, with all times stretched as much as the node timeout."""
        timeout_ms = SLOW_TIMEOUTS_MS[max(sync_s, round_trip_s)]
        factor = timeout_ms // TIMEOUT_MS
        times = {name: factor * value for name, value in SHORT_TIMES.items()}
        return replace(
            self,
            directives=self.directives | times | {"hz": 2},
            limits={name: value for name, value in self.limits.items() if not name.endswith(_THROUGHPUT_LIMITS)},
            sentinel=self.sentinel.slow_down(factor),
            timeout_ms=timeout_ms,
            slow_sync_s=sync_s,
            slow_round_trip_s=round_trip_s,
        )

    @property
    def slowdown(self) -> int:
        """The factor for every duration that was chosen with `TIMEOUT_MS` in mind."""
        return self.timeout_ms // TIMEOUT_MS

    @property
    def is_slow(self) -> bool:
        return self.slowdown > 1

    @property
    def is_cluster(self) -> bool:
        return self.topology == "cluster"

    @property
    def is_slow_cluster(self) -> bool:
        return self.is_slow and self.is_cluster

    @property
    def has_sentinels(self) -> bool:
        return self.topology == "sentinel"

    @property
    def min_sync_replicas(self) -> int:
        return int(str(self.directives.get("min-sync-replicas", 0)))

    @property
    def has_aof(self) -> bool:
        return "appendonly" in self.directives

    def apply_limits(self) -> None:
        for path, value in self.limits.items():
            module, _, name = path.rpartition(".")
            constants = vars(import_module(f"pyredis_cluster.node.{module}"))
            assert name in constants, path
            constants[name] = value

    def __str__(self) -> str:
        files = f"appendfsync {self.persistence}" if self.has_aof else f"files: {self.persistence}"
        delays = {"fsyncs": self.slow_sync_s, "round trips": self.slow_round_trip_s}
        parts = [f"{self.topology} {self.shards}x{1 + self.replicas}", "sync" if self.is_sync else "async", files]
        parts += ["with a neighbor"] * self.has_neighbor
        return ", ".join([*parts, *(f"{name} of {delay_s} s" for name, delay_s in delays.items() if delay_s)])
