"""One attempt to replace a primary, from the election to the last reconfigured replica.

The procedure is a generator, which yields whenever it has to wait for a reply or for time to pass.

One question decides its course: does the old primary, asked after the election, report that it is a primary with its
data? Then it may acknowledge writes, and gives up its role only through a handover, whatever it answers to PING.
"""

from collections.abc import Callable, Generator
from functools import partial
from typing import Final, NoReturn

from pyredis_cluster.gossip.model.transitions import Transitions

from ...replication.lineage import Conflict
from .context import Context
from .effects import InstanceLink
from .election import JITTER_MS, Election
from .group import Group
from .instances import DataServer
from .messages import Report, parse_report
from .selection import choose_follower, choose_replacement

type Steps[T] = Generator[None, None, T]

REPORTS_TIMEOUT_MS: Final = 2000
"""How long a choice waits for servers that may be down. On slow machines, `Group.stretch` extends every timeout."""
HANDOVER_TIMEOUT_MS: Final = 5000
"""How long a planned failover waits for the replica to catch up, while writes are paused."""
FENCE_PORT: Final = 0
"""A replica of this port takes no writes, and can never be overwritten by a sync."""
FENCE_MAX_MS: Final = 3 * HANDOVER_TIMEOUT_MS
"""A primary that has been fenced for longer was abandoned by the leader, and counts as down."""
SENT, IN_PROGRESS, DONE = "reconf_sent", "reconf_inprog", "reconf_done"

_TRANSITIONS: Final = Transitions(
    {
        "wait_start": {"select_slave"},
        "select_slave": {"send_slaveof_noone"},
        "send_slaveof_noone": {"wait_promotion"},
        "wait_promotion": {"reconf_slaves"},
        "reconf_slaves": (),
    }
)
"""The stages of a failover. An abort discards the whole `Failover`."""
_REPLICA_TRANSITIONS: Final = Transitions({"": {SENT}, SENT: {IN_PROGRESS, DONE}, IN_PROGRESS: {DONE}, DONE: ()})


def is_fenced(node: DataServer) -> bool:
    return node.report.upstream is not None and node.report.upstream.port == FENCE_PORT


class _Abort(Exception):
    """Ends the attempt. The argument completes the name of the event `-failover-abort-`."""


class Failover:
    """Call `step` until it returns False.

    Attributes:
        is_forced: Whether an operator has asked while the primary was down, and so accepts any replica.
        state: Redis's name for the current stage.
        progress: How far each replica is in following the new primary, by Redis's flag for it.
        paused: The old primary while its writes are paused. A hello would block the link to it.
    """

    def __init__(self, context: Context, group: Group, election: Election, *, is_manual: bool) -> None:
        self.is_manual = is_manual
        self.is_forced = is_manual and group.primary.is_down
        self.state = "wait_start"
        self.selected: DataServer | None = None
        self.paused: DataServer | None = None
        self.progress: dict[DataServer, str] = {}
        self._context = context
        self._group = group
        self._election = election
        self._old = group.primary
        self._down_at_start = [node for node in group.nodes if node.is_down]
        self._fenced_link: InstanceLink | None = None
        self._steps = self._run()

    def step(self) -> bool:
        """Go on as far as possible, and return whether there is more to do."""
        try:
            next(self._steps)
        except StopIteration:
            return False
        except _Abort as reason:
            self._group.notify(f"-failover-abort-{reason}", self._old)
            self.roll_back()
            return False
        return True

    def roll_back(self) -> None:
        """Let the old primary take writes again, unless it has been replaced."""
        self._unpause()
        # 1. A is fenced. 2. A restarts empty. Promoting it now would tell the replicas to copy it.
        old = self._old
        if (
            self._fenced_link
            and old is self._group.primary
            and (self._fenced_link.is_open or (old.is_fresh and is_fenced(old)))
        ):
            old.reconfigure(old)

    def _run(self) -> Steps[None]:
        epoch = yield from self._win_election()
        yield from self._collect_reports()
        if not (self.is_manual or self._old.is_down):
            self._give_way()
        if self._needs_handover():
            new = yield from self._select_follower()
            yield from self._hand_over(new)
        else:
            new = self._select(choose_replacement(self._group, self._context.now_ms, is_forced=self.is_forced))
        has_exited = self._old.refused_ms >= self._old.replied_ms and not (
            self._old.is_fresh or self._fenced_link or self.is_forced
        )
        yield from self._promote(new)
        if has_exited:
            yield from self._confirm_absence(new)
        self._group.notify("+promoted-slave", new)
        self._announce(new, epoch)
        yield from self._reconfigure_replicas(new)

    def _wait(self, timeout_ms: int, condition: Callable[[], object]) -> Steps[bool]:
        """Wait for a condition, and return False if the time runs out first."""
        started_ms = self._context.now_ms
        while not condition():
            if self._context.age_ms(started_ms) >= self._group.stretch(timeout_ms):
                return False
            yield
        return True

    @property
    def _reply_timeout_ms(self) -> int:
        return max(HANDOVER_TIMEOUT_MS, self._group.settings.down_after_ms)

    def _enter(self, state: str, node: DataServer) -> None:
        self.state = _TRANSITIONS.move(self.state, state)
        self._group.notify(f"+failover-state-{state.replace('_', '-')}", node)

    # Election

    def _win_election(self) -> Steps[int]:
        """Return the epoch of this failover. A split vote is repeated after a random delay."""
        context, election = self._context, self._election
        # Some clients send SENTINEL FAILOVER to every Sentinel. If the rival succeeds, this attempt is dropped.
        yield from self._wait(election.timeout_ms + JITTER_MS, lambda: not election.has_rival)
        deadline_ms = context.now_ms + self._group.settings.failover_timeout_ms
        while context.now_ms < deadline_ms and not election.has_rival and (self.is_manual or election.is_odown):
            request, started_ms = election.stand(), context.now_ms
            if not (yield from self._wait(election.timeout_ms, lambda: context.is_saved)):
                break
            election.request_votes(request)
            yield from self._wait(election.timeout_ms, partial(election.is_over, request.epoch))
            winner = election.winner(request.epoch)
            # As in Redis, an operator can force a failover without a majority.
            if winner == context.my_id or (self.is_manual and election.is_unopposed(request)):
                self._group.notify("+elected-leader", self._old)
                return request.epoch
            if winner is not None or election.usable_voters < election.votes_needed:
                break
            # The votes split again unless one candidate can save its vote and ask the others before they stand.
            retry_ms = context.now_ms + context.rng.randrange(max(JITTER_MS, 2 * context.age_ms(started_ms)))
            while context.now_ms <= retry_ms:
                yield
        raise _Abort("not-elected")

    # Selection

    def _collect_reports(self) -> Steps[None]:
        """Wait for the state of all servers that may answer."""
        group, old = self._group, self._old
        self._enter("select_slave", old)
        for node in group.nodes:
            node.recheck()
        if self.is_manual:  # A primary that still counts as down may already be taking writes again.
            yield from self._wait(REPORTS_TIMEOUT_MS, lambda: old.is_fresh or old.is_refusing)

        def is_state_known(node: DataServer) -> bool:
            is_silent = (
                node.is_down and node.silence_ms > group.settings.down_after_ms and node.ping_status != Conflict.BEHIND
            )
            return node.is_fresh or node.is_refusing or is_silent

        def may_give_up(writer: DataServer) -> bool:
            # 1. An operator asks for a lossless switch. 2. The primary's replies to this Sentinel are held up.
            # 3. It still acknowledges writes, which a promotion without a handover would lose.
            return is_state_known(writer) and (self.is_forced or not self.is_manual or self._election.is_odown)

        def can_decide() -> object:
            if not old.is_fresh:
                return may_give_up(old)
            upstreams = [node for node in group.replicas if old.follows(node) and node not in self._down_at_start]
            if not all(node.is_fresh or may_give_up(node) for node in upstreams):
                return False  # The other Sentinels may have made that server the primary meanwhile.
            if old.report.is_loading and not (old.report.is_primary or self.is_forced):
                return False  # It has restarted as a replica, and may be loading the latest data.
            return not group.is_primary_behind or choose_replacement(
                group, self._context.now_ms, is_forced=self.is_forced
            )

        yield from self._wait(REPORTS_TIMEOUT_MS, lambda: all(map(is_state_known, group.nodes)))
        if not (yield from self._wait(group.settings.failover_timeout_ms, can_decide)):
            raise _Abort("master-timeout")

    def _needs_handover(self) -> bool:
        old = self._old
        if old.ping_status == "LOADING" and not self.is_manual:
            return False  # It has been down, and `master-reboot-down-after-period` asks not to wait for it.
        return old.is_fresh and old.report.is_primary and not self._group.is_primary_behind

    def _select_follower(self) -> Steps[DataServer]:
        """Wait for a replica that is in sync. Just after another failover, there may be none yet."""
        yield from self._wait(REPORTS_TIMEOUT_MS, lambda: choose_follower(self._group))
        return self._select(choose_follower(self._group))

    def _select(self, node: DataServer | None) -> DataServer:
        if node is None:
            raise _Abort("no-good-slave")
        self.selected = node
        self._group.notify("+selected-slave", node)
        return node

    # Planned handover

    def _hand_over(self, new: DataServer) -> Steps[None]:
        """Stop the old primary's writes, and wait until `new` has all of them.

        The pause only spares the clients errors while the replica catches up. Safety rests on the fence, which does
        not expire however long this Sentinel stalls.
        """
        self._pause()
        paused, _ = yield from self._run_on_primary()
        yield from self._catch_up(new, paused)
        self._pause()
        fence = ("SLAVEOF", self._context.hosts.numeric(new.address).host, FENCE_PORT)
        final, fenced = yield from self._run_on_primary(fence, ("CLIENT", "KILL", "TYPE", "normal"))
        self._fenced_link = self._old.link
        if not fenced.is_read_only:
            yield from self._make_read_only()
        yield from self._catch_up(new, final)

    def _make_read_only(self) -> Steps[None]:
        """Undo `replica-read-only no`. Some clients return to the old primary, and leave it only after an error."""
        self._old.send("CONFIG", "SET", "replica-read-only", "yes")
        self._old.refresh()
        if not (
            yield from self._wait(REPORTS_TIMEOUT_MS, lambda: self._old.is_fresh and self._old.report.is_read_only)
        ):
            raise _Abort("master-refused")

    def _run_on_primary(self, *commands: tuple[str, *tuple[object, ...]]) -> Steps[tuple[Report, Report]]:
        """Return its state just before and after `commands`. Of two Sentinels that fence it, the second aborts."""
        replies: list[object] = []
        self._old.transact([("INFO", "replication"), *commands, ("INFO", "replication")], replies.append)
        # The commands may run for as long as the link is open, and only the reply tells whether to roll them back.
        link = self._old.link
        yield from self._wait(self._reply_timeout_ms, lambda: replies or not link.is_open)
        if not replies:
            raise _Abort("master-timeout")
        match replies[0]:
            case [first, *results, last] if (before := parse_report(first)) and (after := parse_report(last)):
                if before.is_primary and not any(isinstance(result, Exception) for result in results):
                    return before, after
        raise _Abort("master-refused")

    def _catch_up(self, new: DataServer, target: Report) -> Steps[None]:
        def has_caught_up() -> bool:
            return new.is_fresh and new.report.replid == target.replid and new.report.offset >= target.offset

        new.refresh()
        if not (yield from self._wait(HANDOVER_TIMEOUT_MS, has_caught_up)):
            raise _Abort("slave-timeout")

    def _pause(self) -> None:
        self.paused = self._old
        self._old.send("CLIENT", "PAUSE", self._group.stretch(HANDOVER_TIMEOUT_MS), "WRITE")

    def _unpause(self) -> None:
        if self.paused is not None:
            self.paused.send("CLIENT", "UNPAUSE")
            self.paused = None

    # Promotion

    def _promote(self, new: DataServer) -> Steps[None]:
        run_id = new.report.run_id
        self._enter("send_slaveof_noone", new)
        new.reconfigure(new)
        self._enter("wait_promotion", new)
        timeout_ms = self._reply_timeout_ms if self._fenced_link else self._group.settings.failover_timeout_ms
        yield from self._wait(timeout_ms, lambda: new.is_fresh)
        # A server that has restarted may no longer have the data for which it was chosen.
        if not (new.is_fresh and new.report.is_primary and new.report.run_id == run_id):
            raise _Abort("slave-timeout")

    def _confirm_absence(self, new: DataServer) -> Steps[None]:
        """Undo the promotion, of which no client has been told, if the old primary has returned with its data."""
        old = self._old
        old.disconnect()  # The link may be backing off after lost packets, or an earlier refusal may be on its way.
        old.recheck()
        yield from self._wait(REPORTS_TIMEOUT_MS, lambda: old.is_fresh or old.is_refusing)
        if (
            self._needs_handover()
            and old.report.lineage.find_shared_offset(new.report.lineage) >= new.report.fork_offset
        ):
            new.reconfigure(old)
            self._give_way()

    def _give_way(self) -> NoReturn:
        self._election.withdraw()
        raise _Abort("master-recovered")

    def _announce(self, new: DataServer, epoch: int) -> None:
        """Direct the peers to the new primary, and then the clients of the old one."""
        group, old = self._group, self._old
        self._enter("reconf_slaves", old)
        group.switch_primary(new, epoch, "leader")
        self._election.reset()
        for instance in group.instances:
            if instance is not old:
                group.greet(instance)
        if old is not new and old.can_send:
            self._repoint(old, "+slave-reconf-sent")
        self._unpause()

    # Reconfiguration

    def _reconfigure_replicas(self, new: DataServer) -> Steps[None]:
        """Point the replicas at the new primary, `parallel-syncs` at a time."""
        group, started_ms = self._group, self._context.now_ms
        yield  # The old primary may have been promoted itself, and is then still marked as down.
        while not new.is_down and (unfinished := self._update_progress(new)):
            waiting = [node for node in unfinished if node not in self.progress and node.can_send]
            if self._context.age_ms(started_ms) > group.settings.failover_timeout_ms:
                group.notify("+failover-end-for-timeout", new)
                for node in waiting:
                    self._repoint(node, "+slave-reconf-sent-be")
                break
            syncing = sum(node in self.progress for node in unfinished)
            for node in waiting[: max(0, group.settings.parallel_syncs - syncing)]:
                self._repoint(node, "+slave-reconf-sent")
            yield
        group.notify("+failover-end", new)

    def _repoint(self, node: DataServer, event: str) -> None:
        node.reconfigure(self._group.primary)
        self._record(node, SENT, event)

    def _update_progress(self, new: DataServer) -> list[DataServer]:
        """Update `progress`, and return the replicas that are still worth waiting for."""
        for node, stage in self.progress.items():
            if stage == SENT and node.follows(new):
                self._record(node, IN_PROGRESS, "+slave-reconf-inprog")
            elif stage == SENT and self._context.age_ms(node.role_since_ms) > self._context.timing.reconf_timeout_ms:
                self._record(node, DONE, "-slave-reconf-sent-timeout")
            elif stage == IN_PROGRESS and node.report.is_link_up:
                self._record(node, DONE, "+slave-reconf-done")
        return [node for node in self._group.replicas if not node.is_down and self.progress.get(node) != DONE]

    def _record(self, node: DataServer, stage: str, event: str) -> None:
        self.progress[node] = _REPLICA_TRANSITIONS.move(self.progress.get(node, ""), stage)
        self._group.notify(event, node)
