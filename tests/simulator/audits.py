"""Check the safety of FAIL marks, elections and slot ownership with a global view of the simulation.

The checks count delivered votes and sent failure reports themselves, so a core that miscounts cannot pass. CLUSTER
FAILOVER TAKEOVER is exempt, because it needs no votes.
"""

from typing import TYPE_CHECKING, Any

from pyredis_cluster.gossip.model.member import ClusterNode
from pyredis_cluster.gossip.model.messages import Evidence

from .network import DELAY_FAULT_MAX_MS

if TYPE_CHECKING:
    from .cluster import Simulation
    from .hosts import SimNode

REPORT_DELAY_MAX_MS = 1000.0
"""The allowed delay of a report, in addition to its receiver's pauses, unless the "delay" fault is on."""
ACKS_MAX = 64
"""For how many epochs a candidate's votes are kept."""
SUBJECTS_MAX = 4096
"""For how many pairs of a suspected node and its record version the failure reports are kept."""


class Audits:
    """Observes messages and promotions, and raises AssertionError on a violation."""

    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation
        self._winners: dict[int, str] = {}
        self._reports: dict[tuple[str, int], dict[str, float]] = {}
        self._marked: dict[tuple[str, int], None] = {}

    # FAIL

    def on_report(self, source: SimNode, body: tuple[Any, ...]) -> None:
        """Record a REPORT that `source` sends."""
        raw, version, evidence = body
        if evidence != Evidence.CLEAR:
            reports = self._reports.setdefault((raw.hex(), version), {})
            reports[source.id] = self._simulation.now_ms
            while len(self._reports) > SUBJECTS_MAX:
                del self._reports[next(iter(self._reports))]

    def on_start(self, host: SimNode) -> None:
        """Accept the FAIL marks that `host` has loaded from disk."""
        assert host.core is not None
        for subject in host.core.failed.values():
            self._marked[subject.id, subject.record.version] = None

    def on_fail_mark(self, host: SimNode) -> None:
        """Check that each new FAIL mark of `host` has a majority of fresh reports."""
        assert host.core is not None
        for subject in host.core.failed.values():
            key = (subject.id, subject.record.version)
            if key not in self._marked:
                self._marked[key] = None
                while len(self._marked) > SUBJECTS_MAX:
                    del self._marked[next(iter(self._marked))]
                self._check_mark(host, subject)

    def _check_mark(self, host: SimNode, subject: ClusterNode) -> None:
        core, now_ms = host.core, self._simulation.now_ms
        assert core is not None
        window_ms = core.config.report_window_ms
        delay_ms = DELAY_FAULT_MAX_MS if self._simulation.faults.delay else REPORT_DELAY_MAX_MS
        since_ms = now_ms - window_ms - delay_ms
        if now_ms - host.resumed_at_ms <= window_ms:
            since_ms = host.stopped_at_ms - window_ms - delay_ms
        reports = self._reports.get((subject.id, subject.record.version), {})
        voters = core.view.voter_ids()
        observers = {reporter for reporter, at_ms in reports.items() if reporter in voters and at_ms >= since_ms}
        if host.id in voters:
            observers.add(host.id)
        assert len(observers) >= core.view.majority(), (
            f"seed {self._simulation.seed}: {host.index} marked {subject.id} as FAIL on {len(observers)} fresh reports"
        )

    # Elections

    def on_vote(self, host: SimNode, voter: str, epoch: int) -> None:
        """Record an AUTH_ACK delivered to `host`."""
        host.acks.setdefault(epoch, set()).add(voter)
        while len(host.acks) > ACKS_MAX:
            del host.acks[min(host.acks)]

    def on_promotion(self, host: SimNode, *, takeover: bool) -> None:
        """Check that `host` is the only winner of its epoch and had a majority."""
        simulation, core = self._simulation, host.core
        assert core is not None
        epoch = core.myself.config_epoch
        if takeover:
            host.took_over_epoch = epoch
            return
        winner = self._winners.setdefault(epoch, host.id)
        assert winner == host.id, f"seed {simulation.seed}: two winners of epoch {epoch}"
        host.check_candidacy(epoch)  # A sole voter sends no request.
        voters = set(core.view.voter_ids())
        votes = sum(voter in voters for voter in host.acks.get(epoch, ()))
        votes += host.votes.get(epoch) == host.address and host.id in voters
        assert votes > len(voters) // 2, f"seed {simulation.seed}: {votes} votes won epoch {epoch}"

    # Slots

    def on_served(self, host: SimNode, gained: int) -> None:
        """Check that no other host serves the `gained` slots under the same config epoch."""
        epoch = host.live_core().myself.config_epoch
        for other in self._simulation.nodes:
            if other is not host and other.served & gained and other.core is not None:
                self._simulation.report.overlaps += 1
                is_exempt = epoch in (host.took_over_epoch, other.took_over_epoch)
                if other.core.myself.config_epoch == epoch and not is_exempt:
                    self._simulation.fail(f"{host.index} and {other.index} serve the same slots under epoch {epoch}")
