"""Deliberate bugs, which show that random seeds can fail. Several were real."""

from collections.abc import Callable
from typing import NamedTuple

from .edits import Edit
from .settings import Settings


class Bug(NamedTuple):
    """The fields of an `Edit`, and where to look for its effect.

    Attributes:
        applies: Selects the seeds whose configuration runs that code.
        faults: The kinds that the search makes frequent. Their times, victims and order stay random.
    """

    function: str
    old: str
    new: str
    applies: Callable[[Settings], object]
    faults: str = ""

    @property
    def edit(self) -> Edit:
        return Edit(self.function, self.old, self.new)


def _syncs_alone(settings: Settings) -> bool:
    return settings.persistence == "always" and (settings.topology == "standalone" or not settings.replicas)


def _syncs_always(settings: Settings) -> bool:
    return settings.persistence == "always"


def _replicates_in_sync(settings: Settings) -> bool:
    return settings.is_sync and settings.replicas > 0


def _can_have_stale_reads(settings: Settings) -> bool:
    """Otherwise no successor can commit a write until the old primary has become its replica."""
    return settings.is_sync and settings.replicas > settings.min_sync_replicas


def _has_shards(settings: Settings) -> bool:
    return settings.shards > 1


def _has_replicas(settings: Settings) -> bool:
    return settings.replicas > 0


def _has_copies(settings: Settings) -> bool:
    return settings.replicas > 0 or settings.has_aof


BUGS = {
    # Commands
    "spop-journaled-as-sent": Bug("commands.set:spop", "client.context.journal.active", "False", _has_copies),
    "blocked-on-a-replica": Bug(
        "replication.replication:Replication.follow",
        "self.blocking.abort_all(_DEMOTED, ",
        "dict(",
        lambda settings: settings.topology == "standalone" and settings.replicas,
    ),
    "blocked-on-a-lost-slot": Bug(
        "cluster.routing:ClusterRouter.refresh", "self._redirect_blocked()", "pass", _has_shards
    ),
    # The catalog
    "catalog-needs-no-majority": Bug(
        "gossip.catalog.agreement:CatalogAgreement._quorum",
        "(members + self._ballot_changes) // 2 + 1",
        "1",
        _has_shards,
        "change-catalog",
    ),
    "catalog-is-not-saved": Bug(
        "cluster.catalog.store:CatalogStore.save",
        "write_atomically(",
        "0 and print(",
        _has_shards,
        "change-catalog blackout",
    ),
    # Sentinel
    "sentinel-votes-twice": Bug(
        "sentinel.core.election:Election.consider",
        "> max(",
        ">= max(",
        lambda settings: settings.has_sentinels,
        "interrupted-failover slow-disk",
    ),
    "sentinel-forgets-its-vote": Bug(
        "sentinel.core.conf:_dump_group",
        "monitor.election.vote.epoch",
        "0",
        lambda settings: settings.has_sentinels,
        "interrupted-failover",
    ),
    "sentinel-needs-no-majority": Bug(
        "sentinel.core.election:Election.winner",
        "self.votes_needed",
        "1",
        lambda settings: settings.has_sentinels,
        "interrupted-failover slow-disk",
    ),
    # Files
    "skipped-fsync": Bug(
        "persistence.aof.writer:AofWriter.begin_sync", "partial(HOST.sync_data, self._fd)", "int", _syncs_alone
    ),
    "fsync-covers-later-writes": Bug(
        "persistence.aof.writer:AofWriter.poll_sync",
        "= self._sync_target",
        "= self.size, self.offset, len(self._unsynced_blocks)",
        lambda settings: settings.persistence in ("everysec", "no"),  # Under `always`, the next group waits for it.
    ),
    "unsynced-manifest": Bug(
        "persistence.aof.directory:AofFiles.put",
        "self.sync_manifest()",
        "self._is_manifest_synced = True; return",
        _syncs_alone,
        "power-cut",
    ),
    "torn-nodes-conf": Bug(
        "host.files:write_atomically", "HOST.sync_file(fd)", "durable and HOST.sync_file(fd)", _has_shards
    ),
    "unsaved-vote": Bug("cluster.driver:CoreDriver._persist", "effect.durable", "False", _has_shards),
    "unreported-vote": Bug(
        "gossip.ownership.successor_votes:SuccessorVotes.on_pong",
        "message.body[2]",
        "0",
        lambda settings: settings.is_cluster and settings.replicas and not settings.is_sync,
        "unannounced-winner",
    ),
    "stale-aof": Bug(
        "server.startup:Loader._compare_files",
        "both.find_latest()",
        "Latest.EITHER",
        lambda settings: settings.has_aof and settings.topology == "standalone",
        "pause-aof",
    ),
    "aof-repeats-a-write": Bug(
        "persistence.aof.writer:AofWriter._repair",
        "self._write_at(self.synced_size,",
        "self.size = self._write_at(self.size,",
        _syncs_alone,
        "failing-disk",
    ),
    "first-rewrite-not-retried": Bug(
        "persistence.aof.rewrite:AofRewriter.begin",
        "self._retry_if_first(error)",
        "pass",
        lambda settings: settings.has_aof and settings.replicas and settings.topology == "standalone",
        "no-forks empty-disk",
    ),
    # The commit barrier
    "reply-before-fsync": Bug(
        "execution.commit.barrier:CommitBarrier._update_committed_offset", "self.synced()", "committed", _syncs_always
    ),
    "reply-before-replication": Bug(
        "execution.commit.barrier:CommitBarrier._update_committed_offset",
        "self.replicated()",
        "committed if self.replicated() >= 0 else -1",
        _replicates_in_sync,
    ),
    "fsync-covers-the-next-group": Bug(
        "persistence.aof.writer:AofWriter.poll_sync",
        "del self._unsynced_blocks",
        "self.synced_offset = self._journal.offset; del self._unsynced_blocks",
        _syncs_always,
    ),
    "ack-before-fsync": Bug(
        "replication.primary_link:PrimaryLink.on_aof_progress",
        "self._replication.append_only.durable_offset()",
        "self._journal.offset",
        lambda settings: _replicates_in_sync(settings) and _syncs_always(settings),
    ),
    "read-ignores-its-key": Bug(
        "execution.commit.last_writes:LastWrites.on_read", "self._offsets[crc32(key) % TABLE_SIZE]", "0", _syncs_always
    ),
    "scan-does-not-wait": Bug(
        "execution.commit.last_writes:LastWrites.on_read", "not command.reads_only_its_keys", "False", _syncs_always
    ),
    "read-needs-no-role": Bug(
        "execution.commit.barrier:CommitBarrier._pass", "now_ms <= confirmed_ms and ", "", _can_have_stale_reads
    ),
    "endless-lease": Bug(
        "gossip.durability.followers:Followers.lease_until_ms",
        "return until_ms",
        "return inf",
        _can_have_stale_reads,
    ),
    "reply-despite-disk-error": Bug(
        "persistence.aof.manager:AppendOnlyFile._on_write_error",
        'close_unanswered(self.clients, "AOF write failed")',
        "pass",
        _syncs_alone,
        "full-disk crash",
    ),
    # Replication
    "partial-sync-skips-a-byte": Bug(
        "replication.replica_link:ReplicaLink.resume", "next_offset = offset", "next_offset = offset + 1", _has_replicas
    ),
    "partial-sync-of-another-history": Bug(
        "replication.identity:Identity.shares_history",
        " and offset <= self.second_offset",
        "",
        lambda settings: settings.replicas and not settings.is_sync,
    ),
    "aof-kept-after-full-sync": Bug(
        "persistence.aof.manager:AppendOnlyFile.data_replaced",
        "self._config.appendonly",
        "False",
        lambda settings: settings.has_aof and settings.replicas,
    ),
    "failover-without-pause": Bug(
        "cluster.data_effects:DataEffects._pause_writes",
        "self.blocking.pause(PausePurpose.FAILOVER, until_ms, writes_only=True)",
        "pass",
        lambda settings: settings.is_cluster and settings.replicas and not settings.is_sync,
        "failover",
    ),
    "lowest-offset-wins": Bug(
        "gossip.recovery.rule:_rank",
        "-offset",
        "offset",
        lambda settings: settings.is_cluster and settings.replicas > 1 and not settings.is_sync,
    ),
    # Slot migration
    "tail-drops-hset": Bug(
        "cluster.migration.tail:JournalTail.journal_entry",
        "if not self._is_moving[",
        'if args[0].upper() == b"HSET" or not self._is_moving[',
        _has_shards,
    ),
    "reshard-loses-saved-keys": Bug(
        "cluster.migration.outgoing:OutgoingMigration._needs_first_save",
        "self._migrations.is_shard_persistent",
        "False",
        lambda settings: _has_shards(settings) and settings.persistence == "rdb" and not settings.replicas,
        "migrate-slots crash",
    ),
    "handoff-without-pause": Bug(
        "cluster.migration.migrations:Migrations.pause_writes",
        "self.blocking.pause(PausePurpose.SLOT_MIGRATION, until_ms, writes_only=True)",
        "pass",
        _has_shards,
    ),
    "failed-import-not-purged": Bug(
        "cluster.migration.migrations:Migrations._on_incoming_end",
        "self.purge.add(ended.job.slots)",
        "pass",
        _has_shards,
    ),
    # Recovery
    "uninformed-primary-serves": Bug(
        "gossip.detection.detector:Detector.on_pong",
        "message.digest == self._view.digest",
        "True",
        lambda settings: settings.is_cluster and settings.replicas and not settings.is_sync,
    ),
    "checksum-ignored": Bug(
        "persistence.aof.blocks:BlockReader.read_blocks",
        "self._buffer_offset, crc32)",
        "self._buffer_offset, lambda *_: __import__('unittest.mock').mock.ANY)",
        lambda settings: settings.has_aof,
        "damage-file",
    ),
    "empty-primary-leads": Bug(
        "cluster.local_data:LocalData.is_persistent",
        "return bool",
        "return not bool",
        lambda settings: settings.is_cluster and settings.has_aof and settings.replicas == 1 and not settings.is_sync,
        "empty-disk power-cut",
    ),
    "replica-copies-a-restarted-primary": Bug(
        "replication.primary_link:PrimaryLink._make_claim",
        "self._order is _Order.OPERATOR",
        "True",
        lambda settings: settings.has_sentinels and settings.persistence in ("none", "rdb"),
        "crash blackout",
    ),
    "restarted-replica-forgets-sentinel": Bug(
        "replication.restart_guard:RestartGuard.__init__",
        "HOST.exists(self._marker)",
        "False",
        lambda settings: settings.has_sentinels and settings.persistence in ("rdb", "no", "everysec"),
        "freeze-sentinels blackout",
    ),
    # The gateway
    "gateway-repeats-a-write": Bug(
        "cluster.gateway.forwarder:Forwarder.send", "not is_repeatable or ", "", _has_shards, "reset-connections"
    ),
    # Resources
    "dns-leak": Bug(
        "networking.resolver:Resolver.start",
        "self._lookups.append(lookup := Lookup(hostname, port))",
        "self._lookups.append(lookup := object.__new__(Lookup)); lookup.__init__(hostname, port)",
        lambda settings: settings.uses_hostnames and settings.replicas and settings.topology == "standalone",
        "no-descriptors no-threads reset-connections",
    ),
    "failed-fork-leaks-a-pipe": Bug(
        "persistence.fork:fork",
        "HOST.close(read_fd)",
        "pass",
        lambda settings: settings.persistence == "rdb",
        "no-forks",
    ),
}
