"""How the members agree on the catalog.

A ballot among a majority of all members chooses the change that makes the next version (single-decree Paxos, as for an
in-sync set). A member announces the version that it has saved in its record, and those that are behind fetch it.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from contextlib import suppress
from hashlib import sha256
from itertools import takewhile
from typing import Any, Final

import trio
from pyredis_cluster.gossip.model.member import CatalogStamp, ClusterNode, is_up_to_date
from pyredis_cluster.gossip.model.protocol import PROTOCOL_VERSION, is_compatible

from ...networking.reactor import Reactor
from ...protocol.errors import CommandError
from ..driver import CoreDriver
from ..handshake import ChannelError, Handshake, Purpose
from ..secret import REMEDY
from ..streams import BusStreams
from .channel import Channel
from .model import HISTORY_MAX, Catalog, Change, Key, Writes, has_credentials, pack
from .store import CatalogStore, Saved

log = logging.getLogger("pyredis")

CHANGE_TIMEOUT_S: Final = 5
CALL_TIMEOUT_S: Final = 3
CALLS_MAX: Final = 32
RETRY_MIN_S: Final = 0.01
RETRY_MAX_S: Final = 1
_RANDOM_BITS: Final = 32
_FETCH, _VOTE = range(2)
_HINT: Final = "Nodes need each other's bus port over TCP"
FROZEN: Final = f"has users or passwords in its catalog, which it cannot share or change without a secret. {REMEDY}"

Plan = Callable[[Catalog], Writes]
"""Returns the writes for the latest catalog, or raises CommandError. It may be called several times."""


class Agreement:
    """The proposer, acceptor and learner of one node.

    Args:
        on_learned: Puts `catalog` into effect.

    Attributes:
        catalog: The latest known version. It is ahead of the store only while the disk fails.
        problem: Why this node is behind, or "".
    """

    def __init__(
        self,
        driver: CoreDriver,
        store: CatalogStore,
        *,
        reactor: Reactor,
        streams: BusStreams,
        on_learned: Callable[[], None],
    ) -> None:
        self.catalog = store.saved.catalog
        self.problem = ""
        self._driver = driver
        self._core = driver.core
        self._reactor = reactor
        self._streams = streams
        self._store = store
        self._on_learned = on_learned
        self._highest_ballot = 0
        self._proposing = trio.Lock()
        self._announced = trio.Event()

    def _may_hold(self, keys: Iterable[Key]) -> bool:
        """Return whether these entries are safe here. Without a secret, a stranger can pose as a member."""
        return self._core.config.tags_prove_membership or not has_credentials(keys)

    @property
    def is_frozen(self) -> bool:
        """Whether the catalog's file has credentials, although there is no secret. They then stay on this node."""
        accepted = self._store.saved.accepted
        return not (self._may_hold(self.catalog.entries) and self._may_hold(accepted.writes if accepted else ()))

    # Learning

    def wake(self) -> None:
        """Handle a change of the members, or of their versions."""
        self._reactor.wake(self._announced)
        self._announced = trio.Event()

    async def wait_until(self, condition: Callable[[], object]) -> None:
        while not condition():
            with trio.move_on_after(RETRY_MAX_S):
                await self._announced.wait()

    def list_lagging(self, stamp: CatalogStamp) -> list[ClusterNode]:
        return [node for node in self._core.nodes.values() if not is_up_to_date(node.record.catalog, stamp)]

    async def run(self) -> None:
        """Keep this node's catalog up to date and on disk."""
        delay_s = RETRY_MIN_S
        while True:
            announced, stamp = self._announced, self.catalog.stamp
            sources = [node for node in self._core.view.find_later_catalogs(stamp) if not node.failed]
            problem = await self._fetch(sources[self._core.rng.randrange(len(sources))]) if sources else self._save()
            if problem and not self.problem and delay_s == RETRY_MAX_S:
                log.warning("This node %s.", problem)
            self.problem = problem if delay_s == RETRY_MAX_S else ""
            delay_s = min(2 * delay_s, RETRY_MAX_S) if problem else RETRY_MIN_S
            if problem:
                await trio.sleep(delay_s)
            elif self._store.saved.accepted:
                await self._finish_abandoned(announced)
            elif not sources:
                await announced.wait()

    async def _fetch(self, source: ClusterNode) -> str:
        if (reply := await self._call(source, _FETCH)) is None:
            return f"cannot fetch the catalog from {source.label}. {_HINT}"
        fetched, own = Catalog.decode(reply), self.catalog.stamp
        is_wanted = source in self._core.view.find_later_catalogs(own) and not is_up_to_date(own, fetched.stamp)
        if is_wanted and fetched.stamp.origin == source.record.catalog.origin:
            if own.origin == fetched.stamp.origin and fetched.stamp.version < own.version + HISTORY_MAX:
                self._report_lost_changes(fetched)
            return self.learn(fetched)
        return f"has fetched an outdated catalog from {source.label}"

    def _report_lost_changes(self, later: Catalog) -> None:
        history = self.catalog.history
        for change_id in takewhile(lambda each: each not in later.history, reversed([*history])):
            self._driver.report(
                "warning", f"A majority has lost this change of the catalog. Repeat it: {history[change_id]}."
            )

    async def _finish_abandoned(self, announced: trio.Event) -> None:
        """Complete a change whose proposer has given up, so that it does not surprise the author of the next one."""
        with trio.move_on_after(CALL_TIMEOUT_S * (1 + self._core.rng.random())):
            await announced.wait()
            return
        async with self._proposing:
            if self._store.saved.accepted:
                await self._run_ballot(lambda: Change(self._draw_id(), "An unfinished change was dropped", {}))

    def learn(self, catalog: Catalog) -> str:
        """Apply, save and announce a version. Return the problem, if any."""
        if not self._may_hold(catalog.entries):
            return f"needs a cluster secret to take a catalog with users or passwords. {REMEDY}"
        self.catalog = catalog
        self._on_learned()
        return self._save()

    def _save(self) -> str:
        stamp, saved = self.catalog.stamp, self._store.saved
        try:
            self._store.save(saved if saved.catalog is self.catalog else Saved(self.catalog))
        except OSError as error:
            self.wake()
            return f"cannot save the catalog: {error.strerror}"
        if self._core.myself.record.catalog != stamp:
            with self._driver.changing() as core:
                core.advance(self._driver.now_ms())
                core.change_self(catalog=stamp)
        return ""

    # Proposing

    async def change(self, summary: str, plan: Plan, queue: trio.Lock) -> None:
        """Make a change, and return once a majority has it on disk. Changes from different queues take turns.

        Raises:
            CommandError: From `plan`, or with the code NOQUORUM. That says whether the change may still take effect.
        """
        if self.is_frozen:
            raise CommandError(f"This node {FROZEN}. Nothing was changed")
        change_id, nodes, is_offered = self._draw_id(), self._core.nodes, False

        def propose() -> Change:
            nonlocal is_offered
            change = Change(change_id, summary, plan(self.catalog), self._core.removals.latest_version())
            if not self._may_hold(change.writes):
                reason = "Without a cluster secret, a stranger could read users and passwords from the catalog"
                raise CommandError(f"{reason}. {REMEDY}. Nothing was changed")
            self.catalog.apply(change).check_size()
            is_offered = True
            return change

        with trio.move_on_after(CHANGE_TIMEOUT_S):
            async with queue, self._proposing:
                await self._repeat_ballots(change_id, propose)
            if change_id in self.catalog.history:
                stamp = self.catalog.stamp
                await self.wait_until(lambda: 2 * len(self.list_lagging(stamp)) < len(nodes))
                return
        outcome = "It may still take effect" if is_offered else "Nothing was changed"
        hint = "" if self._core.failed or self._core.health.is_isolated else f". {_HINT}"
        raise CommandError(f"No majority of the {len(nodes)} nodes has saved the change. {outcome}{hint}", "NOQUORUM")

    def _draw_id(self) -> int:
        return 1 + self._core.rng.getrandbits(60)

    async def _repeat_ballots(self, change_id: int, propose: Callable[[], Change]) -> None:
        """Return once the change is in the catalog, or there is no point in another ballot."""
        delay_s, version = RETRY_MIN_S, self.catalog.stamp.version
        # Another proposer may complete this change. Only the history keeps it from being made twice.
        while change_id not in self.catalog.history and self.catalog.stamp.version < version + HISTORY_MAX:
            version = self.catalog.stamp.version
            if not await self._run_ballot(propose):
                await trio.sleep(delay_s * self._core.rng.random())
                # A loser that backed off further while others make progress would starve.
                delay_s = min(2 * delay_s, RETRY_MAX_S / 4) if version == self.catalog.stamp.version else RETRY_MIN_S

    async def _run_ballot(self, propose: Callable[[], Change]) -> bool:
        """Try to make the next version, with a change that may have been chosen already, or else with a new one."""
        core, catalog, subject = self._core, self.catalog, self._describe_subject()
        count = 1 + (max(self._highest_ballot, self._store.saved.promised) >> _RANDOM_BITS)
        ballot = self._highest_ballot = count << _RANDOM_BITS | core.rng.getrandbits(_RANDOM_BITS)
        promises = await self._collect_votes(subject, ballot, None) if core.health.confirmed else []
        if not promises or catalog is not self.catalog:
            return False
        _, accepted = max(promises, key=lambda each: each[0])
        # 1. A and B choose a change, and fail. 2. D and E have joined, and form a majority with C, which missed it.
        if not accepted and core.view.find_later_catalogs(catalog.stamp):
            return False
        change = Change.decode(accepted) if accepted else propose()
        if not await self._collect_votes(subject, ballot, change):
            return False
        if catalog is self.catalog:
            self.learn(catalog.apply(change))
        return True

    def _describe_subject(self) -> bytes:
        """Return a hash of the version and the members. Only nodes with the same one form a majority."""
        return sha256(pack((self.catalog.stamp, sorted(self._core.nodes)))).digest()

    async def _collect_votes(self, subject: bytes, ballot: int, change: Change | None) -> list[Any]:
        """Return what each member of a majority had accepted before, or nothing if the ballot is lost."""
        core, votes, limiter = self._core, [], trio.CapacityLimiter(CALLS_MAX)
        needed, request = len(core.nodes) // 2 + 1, (subject, ballot, change)

        async def ask(node: ClusterNode) -> None:
            async with limiter:
                reply = self._vote(*request) if node is core.myself else await self._call(node, _VOTE, *request)
            if reply is not None:
                promised, *accepted = reply[:3]
                self._highest_ballot = max(self._highest_ballot, promised)
                votes.extend([accepted] * (promised == ballot))
                if len(votes) >= needed or promised > ballot:
                    nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            for node in core.nodes.values():
                if not node.failed:
                    nursery.start_soon(ask, node)
        return votes if len(votes) >= needed and subject == self._describe_subject() else []

    # Accepting

    def _vote(self, subject: bytes, ballot: int, change: Any) -> tuple[int, int, Change | None] | None:
        """Promise a ballot, and accept its change if it has one. Return the highest promise and the previous vote."""
        saved = self._store.saved
        if subject != self._describe_subject() or saved.catalog.stamp != self.catalog.stamp:
            return None
        if change and not self._may_hold(Change.decode(change).writes):
            return None
        if ballot >= saved.promised:
            voted = saved._replace(accepted_ballot=ballot, accepted=Change.decode(change)) if change else saved
            try:
                self._store.save(voted._replace(promised=ballot))
            except OSError:
                return None
            self.wake()
        return max(ballot, saved.promised), saved.accepted_ballot, saved.accepted

    # Connections

    async def _call(self, node: ClusterNode, *request: object) -> Any:
        """Return a member's reply, or None."""
        if node.address is None or self.is_frozen:
            return None
        with trio.move_on_after(CALL_TIMEOUT_S), suppress(OSError, ChannelError, trio.BrokenResourceError):
            async with self._streams.connect(node, node.address, Purpose.CATALOG) as handshake:
                channel = Channel(handshake, node.boot)
                await channel.send((PROTOCOL_VERSION, self._core.myself.id, *request))
                return await channel.receive()
        return None

    async def serve(self, handshake: Handshake) -> None:
        """Answer the request of a peer that has proved the secret."""
        channel = Channel(handshake, self._core.view.boot)
        with suppress(ChannelError):
            protocol, sender, *request = await channel.receive()
            if sender not in self._core.nodes or not is_compatible(protocol) or self.is_frozen:
                return
            kind, *args = request
            if kind == _FETCH:
                await channel.send(self.catalog)
            elif kind == _VOTE:
                await channel.send(self._vote(*args[:3]))
