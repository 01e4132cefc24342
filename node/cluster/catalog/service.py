"""The catalog of a running node: it takes changes from commands, and puts each version into effect."""

import logging
from collections.abc import Awaitable, Callable, Iterable, Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import Final

import trio
from pyredis_cluster.gossip.model import effects

from ...config.table import PERSISTENCE_SETTINGS
from ...execution.acl.users import Users
from ...execution.client import Client
from ...execution.context import NodeContext
from ...execution.memory.eviction_hold import LIMIT_SETTINGS, EvictionHold
from ...host import log_texts
from ...networking.reactor import Reactor
from ...protocol.errors import CommandError, as_text
from ...storage.keyspace import metadata
from ...storage.keyspace.database import Database
from ...storage.keyspace.metadata import Changes
from ..driver import CoreDriver
from ..handshake import Purpose
from ..streams import BusStreams
from .local import FROZEN, NOT_CAUGHT_UP, LocalCatalog, Plan
from .metadata import SharedMetadata, plan_adoption, read_metadata, to_writes
from .model import BACKUP, EVICTION, REPLY_TIMEOUT_MS, SETTING, Catalog, Holding, Writes
from .protection import ProtectionMarker
from .settings import SharedSettings, SharedUsers
from .store import CatalogStore

log = logging.getLogger("pyredis")

PENDING_MAX: Final = 1024
"""The most changes in each `_Queue`."""
SUMMARY_MAX: Final = 256
RETRY_MIN_MS: Final = 100
RETRY_MAX_MS: Final = 10_000
"""The delays before a failed setting is applied again. An attempt can write to the log, create files or fork."""
_GUARDED_SETTINGS: Final = ("maxmemory", "maxmemory-policy", "repl-backlog-size", *PERSISTENCE_SETTINGS)
"""INFO has this node's own value for each of these, so that the tools can tell whether unsetting it risks data."""

Outcome = Callable[[], Awaitable[int | CommandError]]
"""The function with which a reactor task waits for the version that a change has made, or for its error."""


@dataclass(eq=False)
class _Queue:
    """Unfinished changes. Metadata has a queue of its own, so that applications cannot hold up an administrator."""

    pending: set[_Request] = field(default_factory=set)
    turn: trio.Lock = field(default_factory=trio.Lock)


@dataclass(eq=False)
class _Request:
    queue: _Queue
    change_id: int
    summary: str
    plan: Plan
    caller: Client | None
    result: int | CommandError = 0
    ended: trio.Event = field(default_factory=trio.Event)


class CatalogService:
    """Await `run`, and call `cron` regularly."""

    def __init__(
        self,
        driver: CoreDriver,
        context: NodeContext,
        *,
        reactor: Reactor,
        streams: BusStreams,
        store: CatalogStore,
        marker: ProtectionMarker,
        settings: SharedSettings,
        users: Users,
        eviction_hold: EvictionHold,
        shared_metadata: SharedMetadata,
        is_loading: Callable[[], bool],
    ) -> None:
        self.users = SharedUsers(context.config, users, store.saved.catalog)
        self._driver = driver
        self._context = context
        self._eviction_hold = eviction_hold
        self._eviction_version = store.saved.catalog.version_of(EVICTION)
        self._is_loading = is_loading
        self._reactor = reactor
        self._settings = settings
        self._metadata = shared_metadata
        self._local = LocalCatalog(
            driver, store, marker=marker, reactor=reactor, streams=streams, on_learned=self._on_learned
        )
        self._requests, self._unstarted = trio.open_memory_channel[_Request](2 * PENDING_MAX)
        self._admin_queue, self._metadata_queue = _Queue(), _Queue()
        self._logged_history = self.catalog.history
        self._logged_errors: dict[str, str] = {}
        self._retry_at_ms, self._retry_delay_ms = 0, RETRY_MIN_MS
        streams.handlers[Purpose.CATALOG] = self._local.serve
        driver.handle(effects.CatalogsChanged, lambda effect: self._local.wake())
        driver.handle(effects.DropCatalog, lambda effect: self._drop())

    @property
    def catalog(self) -> Catalog:
        return self._local.catalog

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._local.keep_up)
            nursery.start_soon(self._local.finish_proposals)
            async for request in self._unstarted:
                nursery.start_soon(self._carry_out, request)

    # Changes

    def change(self, caller: Client, action: str, plan: Plan) -> Outcome:
        """Begin an administrator's change, or raise CommandError."""
        return self._begin(self._admin_queue, caller, action, partial(self._plan_if_member, plan))

    def _plan_if_member(self, plan: Plan, catalog: Catalog) -> Writes:
        # 1. A member loses its files. 2. Being alone, it is a majority. 3. It joins again, and drops its catalog.
        if not catalog.stamp.version and not any(node.owned for node in self._driver.core.nodes.values()):
            raise CommandError(
                "This node has not joined a cluster with slots. Nothing was changed. Create the cluster or "
                "add this node first",
                "CLUSTERDOWN",
            )
        return plan(catalog)

    def create(self, caller: Client) -> Outcome:
        """Begin an empty change, after which even a cluster without slots accepts others."""
        return self._begin(self._admin_queue, caller, "created the catalog", lambda catalog: {})

    def _begin(self, queue: _Queue, caller: Client, action: str, plan: Plan) -> Outcome:
        if not caller.may_block:
            raise CommandError("A change of the cluster's catalog is not supported in a transaction or a script")
        if len(queue.pending) >= PENDING_MAX:
            raise CommandError(
                "Too many changes of the catalog are in progress. Nothing was changed. Try again later", "TRYAGAIN"
            )
        user = caller.user
        permissions_id, login = user.permissions_id, caller.login

        def plan_if_allowed(catalog: Catalog) -> Writes:
            # This node may have been behind.
            if permissions_id is not user.permissions_id or (login is not None and not login.is_valid):
                raise CommandError("The user's permissions have changed. Nothing was changed", "NOPERM")
            return plan(catalog)

        summary = f"User {as_text(user.name)} at {as_text(caller.peer)} {action}"
        return partial(self._wait, caller, self._submit(queue, summary, plan_if_allowed, caller=caller))

    def _submit(self, queue: _Queue, summary: str, plan: Plan, *, caller: Client | None = None) -> _Request:
        change_id = 1 + self._driver.core.rng.getrandbits(60)
        request = _Request(queue, change_id, summary[:SUMMARY_MAX].encode("unicode_escape").decode(), plan, caller)
        queue.pending.add(request)
        self._requests.send_nowait(request)
        return request

    async def _wait(self, caller: Client, request: _Request) -> int | CommandError:
        caller.blocking.extend_timeout(caller, REPLY_TIMEOUT_MS)
        await self._reactor.wait(request.ended)
        caller.blocking.extend_timeout(caller, caller.config.fan_out_timeout_ms)  # A module's command may go on.
        return request.result

    async def _carry_out(self, request: _Request) -> None:
        try:
            request.result = await self._local.change(
                request.change_id, request.summary, request.plan, request.queue.turn
            )
        except CommandError as error:
            request.result = error.with_traceback(None)  # No reference cycle
        finally:
            request.queue.pending.remove(request)
        self._reactor.wake(request.ended)

    # The `MetadataCatalog` of modules

    def change_metadata(self, caller: Client, changes: Changes, check: Callable[[metadata.Metadata], None]) -> Outcome:
        database, index = caller.db, caller.db.index

        def plan(catalog: Catalog) -> Writes:
            adopted = plan_adoption(database, catalog)
            check(latest := database.metadata if adopted else read_metadata(catalog, index))
            metadata.check(database, latest.apply(changes, 0))
            return adopted | to_writes(index, changes)

        actions = (
            f"{'deleted' if value is None else 'set'} {module} {as_text(name)}"
            for module, changed in changes.items()
            for name, value in changed.items()
        )
        action = f"in database {index} {', '.join(actions)}"
        return self._begin(self._metadata_queue, caller, action, partial(self._plan_if_member, plan))

    def is_current(self, database: Database) -> bool:
        return self._metadata.is_current(self.catalog, database)

    def flush(self, database: Database) -> None:
        self._metadata.flush(self.catalog, database)
        self.apply_metadata_soon()

    # Putting the catalog into effect

    def _on_learned(self) -> None:
        oldest = self.catalog.stamp.version - len(self.catalog.history) + 1
        for version, (change_id, summary) in enumerate(self.catalog.history.items(), oldest):
            if change_id not in self._logged_history:
                self._driver.report("notice", f"{log_texts.CATALOG_CHANGED}{summary} (version {version}).")
        self._logged_history = self.catalog.history
        if self.catalog.stamp.version:
            self._reactor.update_clock()
            self._reactor.batch(self._apply)

    def _apply(self) -> None:
        callers = {each.change_id: each.caller for each in self._admin_queue.pending}
        self.users.apply(self.catalog, callers)
        self._apply_settings()
        self._allow_eviction()
        self.on_time_slice()

    def _allow_eviction(self) -> None:
        """End the eviction hold if a new change allows that, and no later change has set the limit."""
        version = self.catalog.version_of(EVICTION)
        limit_version = max(self.catalog.version_of(SETTING, name) for name in LIMIT_SETTINGS)
        if version != self._eviction_version and version >= limit_version:
            self._eviction_hold.end()
        self._eviction_version = version

    def _apply_settings(self) -> None:
        self._settings.apply(self.catalog, is_loading=self._is_loading())
        has_failed = self._settings.errors and not self._is_loading()
        self._retry_delay_ms = min(2 * self._retry_delay_ms, RETRY_MAX_MS) if has_failed else RETRY_MIN_MS
        self._retry_at_ms = self._context.clock.monotonic_ms + self._retry_delay_ms if has_failed else 0

    def apply_metadata_soon(self) -> None:
        if self.catalog.stamp.version:
            self._reactor.continue_later(self)

    def on_time_slice(self) -> None:
        needed = self._metadata.apply(self.catalog) if self._driver.can_take_input else None
        pending = self._metadata_queue.pending
        if needed and len(pending) < PENDING_MAX and all(each.summary != needed[0] for each in pending):
            self._submit(self._metadata_queue, *needed)

    def cron(self) -> None:
        if self._settings.errors and self._context.clock.monotonic_ms >= self._retry_at_ms:
            self._apply_settings()
        self.on_time_slice()
        errors = self._settings.errors | self.users.errors | self._metadata.errors
        for name in errors.keys() - self._logged_errors:
            self._driver.report("warning", f"Cannot apply {name} from the catalog: {errors[name]}")
        self._logged_errors = errors

    def _drop(self) -> None:
        context = self._context
        self._local.hold(Holding())
        self.users.apply(self.catalog, {})
        self._apply_settings()
        for database in context.keyspace.databases:
            if database.metadata.version:
                metadata.replace(database, metadata.Metadata(), context.journal)

    # Reports

    def info_fields(self) -> dict[str, int | str]:
        """Return the fields for INFO cluster. The age is missing until a backup has been recorded."""
        context, origin = self._context, self.catalog.stamp.origin
        name = self.catalog.entries.get((SETTING, "cluster-name"))
        fields: dict[str, int | str] = {
            "cluster_id": f"{origin:016x}" if origin else "",
            "cluster_name": as_text(name.value) if name else "",
            "cluster_backup_max_age_seconds": context.config.cluster_backup_max_age,
        }
        for setting in _GUARDED_SETTINGS:
            fields[f"cluster_unset_{setting.replace('-', '_')}"] = self._settings.own_text(setting)
        if entry := self.catalog.entries.get((BACKUP,)):
            fields["cluster_last_backup_age_seconds"] = max(0, context.clock.real_unix_ms // 1000 - int(entry.value))
        return fields

    def list_problems(self) -> Iterator[str]:
        """Say why the catalog is not in effect here, in phrases whose subject is the node."""
        yield from filter(None, [self._local.problem, FROZEN * self._local.is_frozen])
        if self._driver.core.health.is_catching_up and self._driver.core.catalog.is_short_of_answers:
            yield NOT_CAUGHT_UP
        for summary in self._local.lost_changes:
            yield f"had a change of the catalog that a majority has lost. Repeat it: {summary}"
        for name, reason in (self._settings.errors | self.users.errors | self._metadata.errors).items():
            yield f"cannot apply {name}: {reason}"

    def find_setting_error(self, names: Iterable[str]) -> CommandError | None:
        """Return an error if this node could not apply one of these settings."""
        for name in filter(self._settings.errors.__contains__, names):
            return CommandError(
                f"The catalog has '{name}' now, but this node cannot apply it: {self._settings.errors[name]}"
            )
        return None

    def list_differences(self) -> list[str]:
        """Return the users and settings that local commands have changed, and the metadata that is out of date."""
        parts = self.users, self._settings, self._metadata
        return [name for part in parts for name in part.list_differences(self.catalog)]
