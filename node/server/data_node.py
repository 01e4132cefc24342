"""The composition of a node that holds data, standalone or in a cluster."""

from contextlib import ExitStack, closing
from dataclasses import replace

from pyredis_cluster.client.protocol.error_texts import CLUSTER_DISABLED

from ..cluster.bus import Bus
from ..cluster.catalog.catching_up import CatchingUp
from ..cluster.catalog.metadata import SharedMetadata
from ..cluster.catalog.model import Catalog
from ..cluster.catalog.protection import ProtectionMarker
from ..cluster.catalog.service import CatalogService
from ..cluster.catalog.settings import SharedSettings
from ..cluster.catalog.store import CatalogStore
from ..cluster.cluster import Cluster
from ..cluster.core_setup import bind_sockets, create_core, find_own_record, follow_config
from ..cluster.data_effects import DataEffects
from ..cluster.driver import CoreDriver
from ..cluster.durability import Durability
from ..cluster.epoch_migration import upgrade_epoch
from ..cluster.fence import Fence
from ..cluster.gateway.gateway import Gateway
from ..cluster.loaded_slots import require_latest_data, require_own_data
from ..cluster.local_data import LocalData
from ..cluster.migration.migrations import Migrations
from ..cluster.nodes_file import NodesFile
from ..cluster.routing import ClusterRouter
from ..cluster.secret import BusSecret
from ..cluster.shard_links import ShardLinks
from ..cluster.streams import BusStreams
from ..config.config import Config
from ..execution.client import (
    CLIENT_PRIMARY,
    Client,
)
from ..execution.client_info import client_type, memory_bytes
from ..execution.command import Command, CommandTable
from ..execution.commit.barrier import CommitBarrier
from ..execution.memory.defrag import Defragmenter
from ..execution.memory.eviction import Eviction
from ..execution.memory.eviction_hold import EvictionHold
from ..execution.memory.heap import Heap
from ..execution.memory.reclaiming import Reclaimer
from ..execution.pubsub.events import KeyspaceEvents
from ..execution.pubsub.peers import Peers
from ..host import logging as log_format
from ..host.controlled_clock import ControlledClock
from ..host.platform import IS_FORK_SAFE
from ..host.system import HOST
from ..modules.builtin import BUILT_IN_MODULES
from ..modules.listeners import KeyspaceListeners
from ..modules.loader import Modules, declare_directives
from ..modules.observers import Observers
from ..modules.services import Shards
from ..modules.tasks import Tasks
from ..networking.migrate_links import MigrateLinks
from ..persistence.aof.manager import AppendOnlyFile
from ..persistence.rdb.writer import DATASET_BYTES_AUX
from ..persistence.snapshots import Persistence
from ..protocol.errors import CommandError
from ..replication.replication import Replication, Shard
from ..scripting.running import ScriptRunner
from ..scripting.scripting import Scripting
from ..storage.codecs.errors import DamageError, LoadError, WrongDataError
from ..storage.keyspace.database import Database
from ..storage.keyspace.metadata import Changes, Entries
from .base import Server
from .clock_jumps import ClockJumps
from .process import oom_score
from .process.affinity import set_cpu_affinity
from .shutdown import Shutdown, ShutdownOptions
from .startup import Loader

IDLE_CRON_SLOWDOWN = 5
IDLE_AFTER_MS = 2000
IDLE_COMMANDS_PER_SECOND = 10


def declare_module_directives(config: Config) -> None:
    """Let a tool check module settings without building a node. Raises ModuleError."""
    declare_directives(config, BUILT_IN_MODULES)


class DataNode(Server):
    """`pyredis-node`. It creates its components in dependency order."""

    catalog: CatalogService | None = None
    shards: Shards | None = None
    _bus: Bus | None = None
    _cluster: Cluster | None = None
    _migrations: Migrations | None = None

    def __init__(self, config: Config, table: CommandTable) -> None:
        # Modules come first, because ACL rules and rename-command may name their commands.
        self.modules = Modules(config, table, self, BUILT_IN_MODULES)
        self.modules.load_configured()
        if config.cluster_enabled:
            store = CatalogStore(config.cluster_config_file)
            settings = SharedSettings(config, store.saved.catalog)
        super().__init__(config, table)
        catalog = store.saved.catalog if config.cluster_enabled else Catalog()
        self._protection = ProtectionMarker(config, self.users, catalog)
        self._create_extensions()
        self._create_copies()
        self._create_memory_management()
        self.clock_jumps = self._watch_clock(self.clock) if isinstance(self.clock, ControlledClock) else None
        if config.cluster_enabled:
            self._create_cluster(store, settings)
        self.shutdown: Shutdown = Shutdown(
            self.context,
            self.blocking,
            self.scripting,
            self.replication,
            self.persistence,
            self.append_only,
            self._cluster,
            self.stop,
        )
        self.cron.append(self.shutdown.cron)
        table.bind(self)
        if self._cluster is not None:
            self._cluster.driver.apply_effects()  # Take up the role and the slots that nodes.conf records.
            self._cluster.durability.apply()
        elif config.replicaof is not None:
            self.replication.follow(*config.replicaof, connect=False)

    def _create_extensions(self) -> None:
        context, modules = self.context, self.modules
        self.scripting: Scripting = Scripting(
            context, self._create_runner("SCRIPT KILL"), self._create_runner("FUNCTION KILL")
        )
        self.keyspace_events = KeyspaceEvents(context, self.dispatcher, self.pubsub)
        self.module_tasks: Tasks = Tasks(self.reactor, self.journal)
        self.observers: Observers = Observers(
            self.keyspace, self.module_tasks, self.blocking, modules.observer_types, lambda: self.eviction.is_overrun()
        )
        self.keyspace_listeners = KeyspaceListeners(context, self.blocking, self.dispatcher, modules, self)
        modules.on_change += [
            self.users.reapply_rules,
            self.keyspace_events.configure,
            self.observation.reset_latencies,
        ]
        self.cron.append(self.observers.cron)

    def _create_runner(self, kill_command: str) -> ScriptRunner:
        return ScriptRunner(
            self.context,
            self.dispatcher,
            self.reactor,
            self.users.default,
            kill_command,
            on_busy=lambda: self.shutdown.poll_during_script(),
            must_replicate=lambda: self.modules.has_custom_in_place_commands,
        )

    def _create_copies(self) -> None:
        """Create what copies the data to files and to other nodes."""
        context, reactor, functions = self.context, self.reactor, self.scripting.functions
        self.persistence = rdb = Persistence(context, reactor, self.latency, functions, self)
        self.barrier = CommitBarrier(
            context,
            reactor,
            self.dispatcher,
            get_backlog=lambda: self.replication.primary.backlog,
            is_script_busy=lambda: self.scripting.running is not None and self.scripting.running.is_busy,
        )
        self.append_only: AppendOnlyFile = AppendOnlyFile(
            context, self.blocking, reactor, self.barrier, self.clients, self.latency, rdb, self
        )
        aof = self.append_only
        self.replication: Replication = Replication(
            context,
            self.blocking,
            reactor,
            self.barrier,
            self.connector,
            self.clients,
            self.stats,
            self.output_limits,
            self.pubsub,
            rdb,
            aof,
            self,
        )
        self.loader = Loader(
            context,
            reactor,
            functions,
            rdb,
            aof,
            self.replication,
            self.create_replay_client,
            check_data=self._check_loaded_data,
            rejects_all_commands=self._protection.is_exposed,
        )
        self.migrate_links = MigrateLinks(self.connector)
        self.before_serving.append(self.loader.prepare)
        self._after_load = [rdb.lock.keep, aof.files.lock.keep]
        self.cron += [self.replication.cron, aof.cron, rdb.cron, self.migrate_links.drop_idle]
        self.at_exit += [
            aof.close,
            rdb.close,
            self.replication.set_aside.close,
            rdb.lock.release,
            self.migrate_links.close,
        ]

    def _create_memory_management(self) -> None:
        context, state = self.context, self.state
        self.heap = Heap(context, self.dispatcher)
        self.defragmenter = Defragmenter(
            self.config, self.keyspace, self.allocated, lambda: state.shares_memory or state.is_loading
        )
        self.eviction = Eviction(
            context,
            self.blocking,
            self.dispatcher,
            self.reactor,
            self.clients,
            self.allocated,
            self.stats,
            self.latency,
            self.lazy_free,
            self.defragmenter,
            self.client_eviction,
            self._not_counted_bytes,
            lambda: None if self._migrations is None else self._migrations.reject_incoming(),
            self.observers.on_key_evicted,
            EvictionHold(context, self._is_memory_settling),
        )
        self.reclaimer = Reclaimer(
            context,
            self.blocking,
            self.reactor,
            self.stats,
            self.latency,
            self.lazy_free,
            self.defragmenter,
            self.eviction,
            self.heap,
        )
        self.before_serving.append(self.defragmenter.warn_if_unsupported)
        self.tasks += [self.reclaimer.run, self.reclaimer.run_defragmenter]
        self.cron.append(self.eviction.cron)

    def _is_memory_settling(self) -> bool:
        is_loading = self.state.is_loading or self.replication.async_loading
        is_receiving = self._migrations is not None and self._migrations.has_foreign_keys()
        return is_loading or is_receiving or self.observers.count_tasks() > 0

    def _watch_clock(self, clock: ControlledClock) -> ClockJumps:
        jumps = ClockJumps(clock, self.keyspace, self.blocking, self.reclaimer, self.observers)
        self.cron.append(lambda: self.reactor.batch(jumps.catch_up))  # A frozen node misses DEBUG CLOCK-MOVED.
        self.eviction.access_metadata()  # Otherwise idle times would be exact only after the first OBJECT command.
        return jumps

    def _create_cluster(self, store: CatalogStore, settings: SharedSettings) -> None:
        context, blocking, dispatcher, replication = self.context, self.blocking, self.dispatcher, self.replication
        data = LocalData(context, replication, lambda: self.migrations)
        driver, streams = self._create_bus(data, store)
        core = driver.core
        router = ClusterRouter(context, blocking, dispatcher, core, self.pubsub, self.tracking, self.keyspace_listeners)
        dispatcher.route(router)
        durability = Durability(
            driver=driver,
            context=context,
            blocking=blocking,
            reactor=self.reactor,
            clients=self.clients,
            barrier=self.barrier,
            replication=replication,
        )
        self._cluster = Cluster(
            driver, context, blocking=blocking, dispatcher=dispatcher, router=router, durability=durability
        )
        self._create_catalog(streams, store, settings)
        self.shards = links = ShardLinks(core, self.connector)
        self._create_migrations(links)
        self._data_effects = DataEffects(
            driver=driver,
            context=context,
            blocking=blocking,
            replication=replication,
            data=data,
            router=router,
            durability=durability,
            migrations=self.migrations,
        )
        assert self.catalog is not None
        self.gateway = Gateway(
            self.context,
            self.blocking,
            self.dispatcher,
            self._cluster,
            self.connector,
            self.reactor,
            self.clients,
            self.users,
            self.tracking,
            self.eviction,
            self.modules,
            self.catalog,
        )
        peers = Peers(self.pubsub, core, self.connector, self.blocking, self.run_id)
        self.tasks.append(self.gateway.run)
        # Clients that wait for other nodes repeat their requests when their conditions are checked.
        self.cron.append(self.blocking.check_conditions)
        self.cron += [self.gateway.cron, peers.cron, links.cron, self._data_effects.record_aof]
        self._idle_from_ms = self.clock.monotonic_ms + IDLE_AFTER_MS
        self.cron.append(self._pace_cron)
        self.at_exit += [links.close, self.bus.close, driver.close]

    def _create_bus(self, data: LocalData, store: CatalogStore) -> tuple[CoreDriver, BusStreams]:
        """Create the cluster core and its connections to the other members. Raises ListenError."""
        config, reactor = self.config, self.reactor
        self.bus_secret = secret = BusSecret(config)
        with ExitStack() as on_error:
            sockets = on_error.enter_context(closing(bind_sockets(config, secret)))
            file = on_error.enter_context(closing(NodesFile(config.cluster_config_file)))
            self._saved_state = saved = file.load()
            if not config.cluster_allow_data_loss:
                store.require_match(saved)
            record = replace(find_own_record(saved, sockets, secret.keyring), catalog=store.saved.stamp)
            core = create_core(self.context, record, saved=saved, data=data)
            if store.is_obsolete(saved):  # Otherwise a cluster without a catalog would adopt this one.
                core.records.drop_catalog()
            on_error.pop_all()
        self._after_load.append(file.keep_lock)
        driver = CoreDriver(core, file, reactor, self.scripting)
        follow_config(driver, config, sockets.port)
        streams = BusStreams(driver, config, secret=secret, sockets=sockets, tls=self.tls)
        self._bus = Bus(
            driver, config, secret=secret, sockets=sockets, streams=streams, resolver=self.connector.resolver
        )
        reactor.update_clock = Fence(
            reactor,
            self.context,
            self.clients,
            barrier=self.barrier,
            driver=driver,
            bus=self.bus,
            running_script=lambda: self.scripting.running,
        ).update_clock
        reactor.urgent = self.bus.poll
        self.connector.find_hostname = self.bus.find_hostname
        self.tasks.append(self.bus.run)
        return driver, streams

    def _create_catalog(self, streams: BusStreams, store: CatalogStore, settings: SharedSettings) -> None:
        context, blocking, driver, router = self.context, self.blocking, self.cluster.driver, self.cluster.router
        self.catalog = CatalogService(
            driver,
            context,
            reactor=self.reactor,
            streams=streams,
            store=store,
            marker=self._protection,
            settings=settings,
            users=self.users,
            eviction_hold=self.eviction.hold,
            shared_metadata=SharedMetadata(driver.core, context, blocking=blocking, router=router),
            is_loading=lambda: driver.core.replication.loading() or self.replication.async_loading,
        )
        check = CatchingUp(driver, self.users, admission=context.admission, blocking=blocking, reactor=self.reactor)
        driver.after_effects.append(check.update)
        router.on_refresh.append(self.catalog.apply_metadata_soon)
        self.modules.on_change.append(self.catalog.users.retry)
        self.tasks.append(self.catalog.run)
        self.cron.append(self.catalog.cron)

    def _create_migrations(self, shards: Shards) -> None:
        self._migrations = Migrations(
            self.context,
            self.blocking,
            self.dispatcher,
            self.reactor,
            self.connector,
            self.stats,
            self.cluster,
            self.scripting,
            self.replication,
            self.users.superuser,
            shards,
        )
        self.tasks += [self._migrations.purge.run, self._migrations.purge.run_saves]
        self.cron.append(self._migrations.cron)

    @property
    def cluster(self) -> Cluster:
        """This node's view of the cluster. Raises `CommandError` unless cluster-enabled is set."""
        if self._cluster is None:
            raise CommandError(CLUSTER_DISABLED)
        return self._cluster

    @property
    def bus(self) -> Bus:
        if self._bus is None:
            raise CommandError(CLUSTER_DISABLED)
        return self._bus

    @property
    def migrations(self) -> Migrations:
        assert self._migrations is not None, "only a cluster node migrates slots"
        return self._migrations

    # KeyspaceHooks, DispatchHooks and the Services of modules

    def publish_event(self, database: Database, key: bytes, event: bytes) -> None:
        self.keyspace_events.publish(database, key, event)

    def check_metadata(self, changes: Changes, entries: Entries) -> None:
        self.modules.check_metadata(changes, entries)

    def is_leftover(self, slot: int) -> bool:
        return self._migrations is not None and self._migrations.is_leftover(slot)

    def hidden_slots(self) -> int:
        return 0 if self._migrations is None else self._migrations.hidden_slots()

    def admit_growth(self, client: Client, size_bytes: int, more_bytes: int) -> None:
        self.eviction.admit(client, size_bytes, more_bytes)

    def calls_secret_script(self, command: Command, args: list[bytes]) -> bool:
        return self.scripting.calls_secret_script(command, args)

    # SnapshotHooks

    def snapshot_aux(self, *, has_all_keys: bool) -> dict[bytes, bytes]:
        aux = self.replication.snapshot_aux() if self._cluster is None else self._cluster.durability.snapshot_aux()
        if self.catalog is not None:
            aux |= self.catalog.catalog.identity_aux()
        if has_all_keys and self.observers.info_fields():  # `restore` must know how much memory the indexes need.
            dataset_bytes = max(0, self.allocated.measure() - self.measure_overhead()["overhead.total"])
            aux[DATASET_BYTES_AUX] = b"%d" % dataset_bytes
        return aux

    def prepare_child(self, title: str) -> None:
        self.oom_score.set_role(oom_score.CHILD)
        log_format.set_role(log_format.CHILD)
        if IS_FORK_SAFE:
            self.title.show(title)
        set_cpu_affinity(self.config.bgsave_cpulist)

    # ReplicationHooks

    @property
    def shard(self) -> Shard | None:
        return None if self._cluster is None else self._cluster.durability

    def create_replay_client(self) -> Client:
        """Return a client for the commands of a primary or an AOF."""
        client = self.create_client()
        client.user, client.flags = self.users.superuser, CLIENT_PRIMARY
        return client

    def find_unusable_modules(self) -> set[str]:
        return self.modules.find_unusable()

    def on_role_change(self) -> None:
        self.eviction.on_role_change()
        log_format.set_role(log_format.REPLICA if self.state.is_replica else log_format.PRIMARY)
        self.oom_score.set_role(oom_score.REPLICA if self.state.is_replica else oom_score.PRIMARY)

    # Clients

    def on_sentinel_hello(self) -> bool:
        return self.config.cluster_enabled or (not self.state.is_loading and self.replication.on_sentinel_hello())

    def on_replica_ack(self) -> None:
        if self._migrations is not None:
            self._migrations.release_replies()

    def forget(self, client: Client) -> None:
        super().forget(client)
        self.replication.forget(client)
        self.eviction.hold.tools.discard(client)
        if self._migrations is not None:
            self._migrations.forget(client)

    def _on_large_request(self, client: Client, commands: list[list[bytes]]) -> None:
        self.eviction.on_large_request(commands)
        super()._on_large_request(client, commands)

    def _may_be_silent(self, client: Client) -> bool:
        # A rate-limited migration can be silent for long.
        is_migrating = bool(self._migrations and self._migrations.slots_sent_by(client))
        return super()._may_be_silent(client) or is_migrating or client in self.eviction.hold.tools

    def cut_off(self, ports: frozenset[int], *, inbound: bool, outbound: bool) -> None:
        if self._cluster is not None:
            self.bus.cut_off(ports, inbound=inbound, outbound=outbound)
        super().cut_off(ports, inbound=inbound, outbound=outbound)

    # Statistics

    def measure_overhead(self) -> dict[str, int]:
        """Return the bytes used for things other than data, by purpose, and their total.

        Backlog data beyond the configured size is charged to lagging replicas. Of the remainder, data not yet written
        to the AOF is charged to the AOF buffer.
        """
        clients = [*self.clients.values()]
        primary = self.replication.primary
        backlog_bytes = 0 if primary.backlog is None else primary.backlog.allocated_bytes
        excess_bytes = 0 if primary.backlog is None or not primary.links else primary.backlog.excess_bytes
        aof_bytes = min(self.append_only.unwritten_bytes, backlog_bytes - excess_bytes)
        sizes = {
            "replication.backlog": backlog_bytes - excess_bytes - aof_bytes,
            "clients.slaves": sum(memory_bytes(each) for each in clients if client_type(each) == "replica")
            + excess_bytes,
            "clients.normal": sum(memory_bytes(each) for each in clients if client_type(each) in ("normal", "pubsub")),
            "aof.buffer": aof_bytes,
            "lua.caches": self.scripting.scripts.memory_bytes,
            "functions.caches": sum(map(len, self.scripting.functions.codes)),
        }
        return {**sizes, "overhead.total": sum(sizes.values())}

    def _not_counted_bytes(self) -> int:
        migrations_bytes = 0 if self._migrations is None else self._migrations.buffered_bytes
        return self.replication.primary.buffered_bytes + migrations_bytes + self.observation.recorder.used_bytes

    def reset_stats(self) -> None:
        super().reset_stats()
        self.defragmenter.reset_stats()
        self.eviction.reset_stats()
        self.lazy_free.freed = self.scripting.scripts.evicted = 0
        keyspace = self.keyspace
        keyspace.hits = keyspace.misses = keyspace.expired_keys = keyspace.expired_subkeys = 0
        primary = self.replication.primary
        primary.full_syncs = dict.fromkeys(primary.full_syncs, 0)
        primary.partial_syncs = primary.partial_syncs_rejected = 0
        self.persistence.saves = self.persistence.forks = self.persistence.last_fork_us = 0
        if self.config.cluster_enabled:
            self.cluster.core.stats.reset_round_trips()

    # Running

    async def load(self) -> None:
        try:
            await self.loader.load()
            self._protection.on_data_loaded(has_keys=any(map(len, self.keyspace.databases)))
        except (DamageError, WrongDataError) as error:
            core = self._cluster and self._cluster.core
            if not (self.state.is_replica or (core and core.copies.holders(core.myself)[1:])):
                repair = f" To see what can be saved, run `pyredis-cluster inspect --repair {HOST.getcwd()}`."
                remedy = repair if isinstance(error, DamageError) else ""
                raise LoadError(f"{str(error).rstrip('.')}.{remedy} Exiting.") from error
            self.loader.discard_damaged(error)
        self.heap.purge()  # Decoding a large collection takes several times its final size.
        self.append_only.open()
        self.on_data_loaded()
        for hook in self._after_load:
            hook()

    def _check_loaded_data(self, offset: int) -> None:
        core = self._cluster.core if self._cluster else None
        require_own_data(self.context, core)
        if core is not None:
            require_latest_data(
                self.context, core, offset=offset, has_found_aof=bool(self.append_only.files.manifest.files)
            )
            if self._saved_state and self.loader.loading:
                upgrade_epoch(self.journal.epoch, self.loader.loading.aux, self._saved_state)

    def on_data_loaded(self) -> None:
        self.replication.on_data_loaded()
        self.eviction.on_data_loaded()
        if self._cluster is not None:
            self._data_effects.on_data_loaded()

    def request_shutdown(self, options: ShutdownOptions) -> bool:
        return self.shutdown.request(options)

    def _pace_cron(self) -> None:
        """Let an idle member of a cluster wake up less often, because it may share its CPU with the others."""
        replication, core, rate = self.replication, self.cluster.core, self.sampler.commands_rate.per_second()
        is_settled = core.health.ok and not core.failed and replication.link_up == self.state.is_replica
        if not is_settled or rate > 2 * (1 + len(replication.primary.links)):  # Each link has its ACKs and PINGs.
            self._idle_from_ms = self.clock.monotonic_ms + IDLE_AFTER_MS
        is_idle = (
            (rate < IDLE_COMMANDS_PER_SECOND if core.view.is_large() else self.clock.monotonic_ms > self._idle_from_ms)
            and self.append_only.synced_offset in (-1, self.journal.offset)
            and not self.config.watchdog_period
            and not any(database.expires or database.subexpires for database in self.keyspace.databases)
        )
        if is_idle and self.state.cron_slowdown == 1 and not core.view.is_large():
            with self.cluster.driver.changing():
                core.advance(self.cluster.driver.now_ms())
                core.detector.align_probes()
        self.state.cron_slowdown = IDLE_CRON_SLOWDOWN if is_idle else 1
