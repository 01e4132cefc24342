"""Save, fetch and propose the contents that the core's `CatalogAgreement` votes on by their stamps."""

import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from itertools import takewhile
from typing import Any, Final

import trio
from pyredis_cluster.gossip.catalog.agreement import CatalogAgreement, State
from pyredis_cluster.gossip.model.member import CatalogStamp, ClusterNode
from pyredis_cluster.gossip.model.protocol import PROTOCOL_VERSION, is_compatible

from ...networking.reactor import Reactor
from ...protocol.errors import CommandError
from ..driver import CoreDriver
from ..handshake import ChannelError, Handshake, Purpose
from ..secret import REMEDY
from ..streams import BusStreams
from .channel import Channel
from .model import CHANGE_TIMEOUT_MS, HISTORY_MAX, Catalog, Change, Holding, Writes
from .protection import ProtectionMarker
from .store import CatalogStore

log = logging.getLogger("pyredis")

STALL_TIMEOUT_MS: Final = 5000
"""How long a change may make no progress. Like the next two, it is stretched on slow machines."""
FETCH_TIMEOUT_MS: Final = 3000
SPREAD_TIMEOUT_MS: Final = 2000
"""How long a change that a majority has waits for the other members that have not failed."""
RETRY_MIN_S: Final = 0.01
RETRY_MAX_S: Final = 1
POLL_S: Final = 0.2
_HINT: Final = "Nodes need each other's bus port over TCP"
NOT_CAUGHT_UP: Final = (
    "may have missed a change of the catalog before nodes joined or left, so more nodes must answer. "
    "Start or remove those that are down"
)
FROZEN: Final = f"has users or passwords in its catalog, which it cannot share or change without a secret. {REMEDY}"

Plan = Callable[[Catalog], Writes]
"""Returns the writes for the latest catalog, or raises CommandError. It may be called several times."""


class LocalCatalog:
    """Keeps this node's copy of the catalog.

    Args:
        on_learned: Puts `catalog` into effect.

    Attributes:
        problem: Why this node is behind, or "".
        lost_changes: The summaries of the changes that the current version has undone, although no node was removed.
    """

    def __init__(
        self,
        driver: CoreDriver,
        store: CatalogStore,
        *,
        marker: ProtectionMarker,
        reactor: Reactor,
        streams: BusStreams,
        on_learned: Callable[[], None],
    ) -> None:
        self.problem = ""
        self.lost_changes: list[str] = []
        self._driver = driver
        self._reactor = reactor
        self._streams = streams
        self._core = driver.core
        self._store = store
        self._marker = marker
        self._on_learned = on_learned
        self._held = store.saved
        """It is ahead of the store only while the disk fails."""
        self._held_since_ms = driver.now_ms()
        self._proposing = trio.Lock()
        self._changed = trio.Event()

    @property
    def catalog(self) -> Catalog:
        return self._held.catalog

    @property
    def is_frozen(self) -> bool:
        """Whether the catalog's file has credentials, although there is no secret. They then stay on this node."""
        return not self._may_hold(self._held)

    def _may_hold(self, holding: Holding) -> bool:
        """Return whether these entries are safe here. Without a secret, a stranger can pose as a member."""
        return self._core.config.tags_prove_membership or not holding.has_credentials

    def wake(self) -> None:
        """Handle a change of the agreement's state, of the members, or of their stamps."""
        self._reactor.wake(self._changed)
        self._changed = trio.Event()

    @contextmanager
    def _changing(self) -> Iterator[CatalogAgreement]:
        with self._driver.changing() as core:
            core.advance(self._driver.now_ms())
            yield core.catalog

    # Saving

    def hold(self, holding: Holding) -> None:
        """Apply, save and announce a later version or proposal."""
        before, self._held = self.catalog, holding
        if holding.catalog.stamp != before.stamp:
            self._report_lost_changes(before)
            self._on_learned()
        self._save()
        self._held_since_ms = self._driver.now_ms()
        self.wake()

    def _save(self) -> str:
        """Return the problem, if any."""
        try:
            self._store.save(self._held, members=(self._core.myself.id, *self._core.nodes))
            self._marker.on_catalog_saved(self.catalog)
        except OSError as error:
            return f"cannot save the catalog: {error.strerror}"
        if self._core.myself.record.catalog != self._held.stamp:
            with self._changing() as agreement:
                agreement.on_saved(self._held.stamp)
        return ""

    async def finish_proposals(self) -> None:
        """Repeat the saved proposal under each epoch that this node wins, and apply it once it has been chosen."""
        while True:
            changed = self._changed
            self._finish_proposal()
            await changed.wait()

    def _finish_proposal(self) -> None:
        (catalog, epoch, proposal), agreement = self._held, self._core.catalog
        if proposal is None:
            return
        next_stamp = catalog.stamp_after(proposal)
        is_announced = any(node.record.catalog.chosen == next_stamp for node in self._core.nodes.values())
        if is_announced or (agreement.state is State.CHOSEN and agreement.ballot.epoch == epoch):
            self.hold(Holding(catalog.apply(proposal)))
        elif agreement.state is State.PREPARED and agreement.ballot.epoch > epoch:
            self.hold(Holding(catalog, agreement.ballot.epoch, proposal))

    # Fetching

    async def keep_up(self) -> None:
        """Fetch whatever later version or proposal a member announces, and repeat a save that has failed."""
        delay_s = RETRY_MIN_S
        while True:
            self._finish_proposal()  # That may save a fetch.
            changed, sources = self._changed, self._list_sources()
            problem = await self._fetch(sources[self._core.rng.randrange(len(sources))]) if sources else self._save()
            if problem and not self.problem and delay_s == RETRY_MAX_S:
                log.warning("This node %s.", problem)
            self.problem = problem if delay_s == RETRY_MAX_S else ""
            delay_s = min(2 * delay_s, RETRY_MAX_S) if problem else RETRY_MIN_S
            if problem:
                await trio.sleep(delay_s)
            elif not sources:
                await changed.wait()

    def _list_sources(self) -> list[ClusterNode]:
        own = self._held.stamp
        peers = [node for node in self._core.nodes.values() if node.record.catalog.chosen == own.chosen]
        later = self._core.view.find_later_catalogs(own) + [node for node in peers if node.record.catalog > own]
        return [node for node in later if not node.failed]

    async def _fetch(self, source: ClusterNode) -> str:
        """Return the problem, if any."""
        known = self.catalog
        if (reply := await self._call(source, known.stamp)) is None:
            return f"cannot fetch the catalog from {source.label}. {_HINT}"
        if source not in self._list_sources():
            return ""
        catalog, epoch, proposal, *_ = reply
        fetched = Holding(Catalog.decode(catalog) if catalog else known, epoch, proposal and Change.decode(proposal))
        if self._held.stamp.includes(fetched.stamp) or fetched.stamp.origin != source.record.catalog.origin:
            return f"has fetched an outdated catalog from {source.label}"
        if not self._may_hold(fetched):
            return f"needs a cluster secret to take a catalog with users or passwords. {REMEDY}"
        self.hold(fetched)
        return ""

    def _report_lost_changes(self, before: Catalog) -> None:
        old, new = before.stamp, self.catalog.stamp
        is_comparable = old.origin == new.origin and new.version < old.version + HISTORY_MAX
        missing = takewhile(lambda each: each not in self.catalog.history, reversed([*before.history]))
        lost = [before.history[each] for each in missing if is_comparable]
        for summary in lost:
            self._driver.report("warning", f"A majority has lost this change of the catalog. Repeat it: {summary}.")
        self.lost_changes = lost if old.removals == new.removals else []

    async def _call(self, node: ClusterNode, known: CatalogStamp) -> Any:
        """Return the fields of a member's holding, or None. The catalog is None if it is the known one."""
        if node.address is None or self.is_frozen:
            return None
        timeout_s = self._core.clock.stretch_ms(FETCH_TIMEOUT_MS) / 1000
        with trio.move_on_after(timeout_s), suppress(OSError, ChannelError, trio.BrokenResourceError):
            async with self._streams.connect(node, node.address, Purpose.CATALOG) as handshake:
                channel = Channel(handshake, node.boot)
                await channel.send((PROTOCOL_VERSION, self._core.myself.id, known))
                return await channel.receive()
        return None

    async def serve(self, handshake: Handshake) -> None:
        """Answer a peer that has proved the secret."""
        channel = Channel(handshake, self._core.view.boot)
        with suppress(ChannelError):
            protocol, sender, known, *_ = await channel.receive()
            if sender in self._core.nodes and is_compatible(protocol) and not self.is_frozen:
                catalog, epoch, proposal = self._held
                await channel.send((None if catalog.stamp == known else catalog, epoch, proposal))

    # Proposing

    async def change(self, change_id: int, summary: str, plan: Plan, queue: trio.Lock) -> int:
        """Make a change, and return its version once a majority has applied and saved it. The queues take turns.

        Raises:
            CommandError: From `plan`, or with the code NOQUORUM. That says whether the change may still take effect.
        """
        if self.is_frozen:
            raise CommandError(f"This node {FROZEN}. Nothing was changed")
        started_ms, version = self._driver.now_ms(), 0

        def propose() -> None:
            nonlocal version
            self._propose(Change(change_id, summary, plan(self.catalog), self._core.removals.latest_version()))
            version = self.catalog.stamp.version + 1

        try:
            with trio.fail_after(CHANGE_TIMEOUT_MS / 1000):
                async with queue, self._proposing:
                    while change_id not in self.catalog.history:  # Another node may finish this proposal.
                        await self._make_next_version(propose, started_ms)
                stamp = self.catalog.stamp
                await self._wait_until(lambda: 2 * len(self._list_lagging(stamp)) < len(self._core.nodes), started_ms)
        except trio.TooSlowError:
            raise self._explain_failure(is_proposed=version > 0) from None
        with suppress(trio.TooSlowError), trio.fail_after(self._core.clock.stretch_ms(SPREAD_TIMEOUT_MS) / 1000):
            await self._wait_until(lambda: all(node.failed for node in self._list_lagging(stamp)), started_ms)
        return version

    async def _make_next_version(self, propose: Callable[[], None], started_ms: float) -> None:
        """Wait for the next version, and call `propose` unless another change has been proposed for it."""
        stamp = self.catalog.stamp
        with self._changing() as agreement:
            agreement.request(stamp)
        try:
            await self._wait_until(lambda: self.catalog.stamp != stamp or self._may_propose(), started_ms)
            if self.catalog.stamp == stamp:
                propose()
                await self._wait_until(lambda: self.catalog.stamp != stamp, started_ms)
                if not 0 < self.catalog.stamp.version - stamp.version <= HISTORY_MAX:
                    raise trio.TooSlowError  # The history cannot show whether the change has been made.
        finally:
            agreement.request(None)

    def _may_propose(self) -> bool:
        # A member that has failed may be the only one with a later version, if two clusters have merged.
        is_behind = self._core.view.find_later_catalogs(self.catalog.stamp)
        return self._core.catalog.state is State.PREPARED and self._held.proposal is None and not is_behind

    def _propose(self, change: Change) -> None:
        holding = Holding(self.catalog, self._core.catalog.ballot.epoch, change)
        if not self._may_hold(holding):
            reason = "Without a cluster secret, a stranger could read users and passwords from the catalog"
            raise CommandError(f"{reason}. {REMEDY}. Nothing was changed")
        self.catalog.apply(change).check_size()
        self.hold(holding)

    def _list_lagging(self, stamp: CatalogStamp) -> list[ClusterNode]:
        return [node for node in self._core.nodes.values() if not node.record.catalog.includes(stamp)]

    async def _wait_until(self, condition: Callable[[], bool], started_ms: float) -> None:
        """Raise TooSlowError if this node's copy stops making progress first."""
        while not condition():
            since_ms = max(started_ms, self._held_since_ms, self._core.catalog.not_before_ms)
            if self._core.clock.has_waited(since_ms, STALL_TIMEOUT_MS):
                raise trio.TooSlowError
            with trio.move_on_after(POLL_S):
                await self._changed.wait()

    def _explain_failure(self, *, is_proposed: bool) -> CommandError:
        core = self._core
        sentences = [f"No majority of the {len(core.nodes)} nodes has saved the change"]
        sentences.append("It may still take effect" if is_proposed else "Nothing was changed")
        if self.problem:
            sentences.append(f"This node {self.problem}")
        elif not core.catalog.has_caught_up:
            sentences.append(f"This node {NOT_CAUGHT_UP}")
        elif silent := [node for node in core.nodes.values() if node.failed or node.suspected]:
            sentences.append(f"{len(silent)} of the nodes did not answer. Start them, or remove them with del-node")
        else:
            sentences.append(_HINT)
        return CommandError(". ".join(sentences), "NOQUORUM")
