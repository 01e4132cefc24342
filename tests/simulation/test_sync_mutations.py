"""Removing any one rule of synchronous replication makes the simulator report a reply that is not linearizable.

Each rule has a *drive*, a script in the scenario language that exposes it. The unmodified code passes the same scripts.
"""

from __future__ import annotations

import inspect
import textwrap
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

import pytest
from pyredis_cluster.gossip import admin
from pyredis_cluster.gossip.detection.convergence import ConvergenceCheck
from pyredis_cluster.gossip.durability.acceptor import Acceptor
from pyredis_cluster.gossip.durability.claims import ClaimConfirmation
from pyredis_cluster.gossip.durability.followers import Followers
from pyredis_cluster.gossip.durability.leadership import Leadership
from pyredis_cluster.gossip.failover.replica_migration import ReplicaMigration
from pyredis_cluster.gossip.model.effects import Effect, Send, Sync
from pyredis_cluster.gossip.model.messages import Kind, RumorKind
from pyredis_cluster.gossip.model.position import CopyStatus
from pyredis_cluster.gossip.ownership.slot_handoff import SlotHandoff
from pyredis_cluster.gossip.recovery.copies import Copies
from pyredis_cluster.gossip.state.registry import Registry

from tests.simulator.hosts import SimNode
from tests.simulator.journal import Entry
from tests.simulator.moves import SlotMove
from tests.simulator.purge import Purge
from tests.simulator.replication import Replication
from tests.simulator.scenario.commands import COMMANDS
from tests.simulator.scenario.stage import Stage

pytestmark = pytest.mark.exhaustive

VIOLATION = "(lacks|conflicts with) an acknowledged write"

# Commands that only these drives need


def attempt(stage: Stage, rest: str) -> None:
    """`attempt forget d at a` runs a command that the node may reject."""
    with suppress(ValueError):
        run_line(stage, rest)


def lag(stage: Stage, rest: str) -> None:
    """`lag 200` sets the lag of new replication links, in milliseconds."""
    stage.simulation.lags_ms = (float(rest), float(rest))


def unstall(stage: Stage, rest: str) -> None:
    for node in stage.nodes(rest):
        node.replication.stall(0)


def diverge(stage: Stage, rest: str) -> None:
    """`diverge c` makes a stalled replica need a full sync, as a backlog overflow does."""
    (node,) = stage.nodes(rest)
    node.head = Entry(node.head)


def read(stage: Stage, rest: str) -> None:
    stage.nodes(rest)[0].clients.run_command(is_write=False)


def censor(stage: Stage, rest: str) -> None:
    """`censor sets|rumors from a to b,c` removes those from datagrams and stops anti-entropy, until `uncensor`."""
    what, _, sources, _, targets = rest.split()
    tap, pairs = stage.simulation.tap, {(a.ip, b.ip) for a in stage.nodes(sources) for b in stage.nodes(targets)}

    def filtered(node: SimNode, effects: list[Effect]) -> list[Effect]:
        kept = []
        for effect in effects:
            is_gossip = isinstance(effect, Send) and effect.message.kind != Kind.PROMISE  # That needs its set.
            if is_gossip and (node.ip, effect.address[0]) in pairs:
                rumors = [each for each in effect.message.rumors if what == "sets" and each[0] != RumorKind.SYNC_SET]
                kept.append(Send(effect.address, replace(effect.message, rumors=tuple(rumors))))
            elif not (
                isinstance(effect, Sync) and pairs & {(node.ip, effect.address[0]), (effect.address[0], node.ip)}
            ):
                kept.append(effect)
        return tap(node, kept)

    stage.simulation.tap = filtered


def uncensor(stage: Stage, rest: str) -> None:
    stage.simulation.tap = stage._tap


def go_async(stage: Stage, rest: str) -> None:
    node = stage.node("a")
    admin.set_durability(node.core, is_sync=False, now_ms=node.clock())
    node.apply()


ALL_COMMANDS = COMMANDS | {
    each.__name__: each for each in (attempt, lag, unstall, diverge, read, censor, uncensor, go_async)
}


def run_line(stage: Stage, line: str) -> None:
    name, _, rest = line.strip().partition(" ")
    ALL_COMMANDS[name](stage, rest)


def run(drive: str) -> None:
    stage = Stage()
    for line in drive.replace(";", "\n").strip().splitlines():
        run_line(stage, line)
    run_line(stage, "tick 300ms")
    run_line(stage, "verify")


# Drives

SETTINGS = "sync-durability=yes node-timeout-ms=500 require-full-coverage=no allow-replica-migration=no"
TRIO = f"cluster primaries=1 replicas=2 {SETTINGS}"
"""The primary a, with the replicas b and c."""
PAIRS = f"cluster primaries=2 replicas=1 {SETTINGS}; start e witness; meet e at a; expect within 2s: e is voter"
"""The primaries a and b, their replicas c and d, and the witness e."""
GUARDED_PAIRS = PAIRS.replace(SETTINGS, f"{SETTINGS} min-sync-replicas=1")

DRIVES = {
    "primary is killed": f"{TRIO}; kill a",
    "primary is cut off while it shrinks the set": f"""{PAIRS}
        stall c; tick 450ms; partition a | b,c,d,e; tick 300ms; kill a; heal""",
    "primary is killed while a replica rejoins": f"""{PAIRS}
        kill c; tick 300ms; lag 200; restart c; expect within 2s: c is in sync; kill a""",
    "primary restarts empty": f"{TRIO}; kill a; restart a data=lost",
    "primary restarts without its last write": f"""{TRIO}
        clients off at all; tick 50ms; kill a; restart a data=1-old""",
    "cluster restarts, with the only copy last": f"""{PAIRS}
        kill all; restart a data=lost; restart b,d,e; tick 1.5s; restart c""",
    "old primary returns with a long tail": f"""{PAIRS}
        stall c; tick 300ms; kill a; unstall c; expect within 1s: c waits for no replica; tick 120ms
        kill c; restart a; tick 300ms; restart c""",
    "stale replica is elected": f"""{PAIRS}
        censor sets from all to c; drop SYNC_PROPOSE from a to c; stall c; expect within 2s: a waits for no replica
        drop NOMINATE from c to a; tick 50ms; failover c force; tick 200ms; unstall c; uncensor; heal""",
    "firewall hides a primary that serves reads": f"""{PAIRS}
        clients reading at a; tick 50ms; keep LEASE_GRANT from c to a; refuse a to b,c,d,e
        censor rumors from all to a; tick 400ms; uncensor; heal""",
    "two failovers happen within one lease": f"""{TRIO.replace("=500", "=1500")}
        start d witness; start e witness; meet d at a; meet e at a; expect within 2s: d,e are voters
        stall c; expect within 3s: a waits for b; clients reading at a; tick 830ms; lag 0
        drop LEASE_REQUEST from b to c; refuse a to b,c,d,e; expect within 1s: c is replica of b; unstall c; tick 150ms
        attempt failover c force; tick 500ms; heal; tick 2s""",
    "minority hands off slots": f"""{PAIRS}
        start f witness; start g witness; meet f at a; meet g at a; expect within 2s: f,g are voters
        reshard 0-99 from a to b; partition a,b,d | c,e,f,g; tick 100ms; failover c force; tick 1s; heal""",
    "target is killed after a handoff": f"""{PAIRS}
        stall d; reshard 0-99 from a to b; tick 20ms; kill b; unstall d""",
    "source of a handoff misses the claim": f"""{PAIRS}
        config c replica-no-failover=yes; clients reading at a; tick 50ms; reshard 0-99 from a to b
        keep LEASE_GRANT from c to a; refuse a to b,c,d,e; censor rumors from all to a; cut b -> a; tick 400ms
        uncensor; heal""",
    "stale replica is elected and exports slots": f"""{PAIRS.replace("=500", "=1500")}
        censor sets from all to c; drop SYNC_PROPOSE from a to c; stall c; clients off at b
        expect within 2s: a waits for no replica; tick 50ms; kill a; drop PROMISE from all to c; failover c force
        tick 1400ms; reshard 0-99 from c to b; clients on at b; tick 100ms; uncensor; heal; restart a; unstall c""",
    "target is replaced by force before its claim is known": f"""{PAIRS}
        censor rumors from a,b to c,d,e; stall c; reshard 0-99 from a to b; tick 30ms; failover d force; tick 10ms
        kill b; unstall c; uncensor; tick 1s; restart b data=lost""",
    "source is killed after a handoff that only it knows of": f"""{PAIRS}
        censor rumors from a,b to c,d,e; reshard 0-99 from a to b; tick 60ms; kill a; tick 300ms
        uncensor; restart a""",
    "replica copies such a source": f"""{PAIRS}
        censor rumors from a,b to c,d,e; clients off at all; tick 50ms; stall c; diverge c
        drop SYNC_PROPOSE from a to all; reshard 0-99 from a to b; tick 30ms; unstall c; tick 150ms; kill a; tick 300ms
        heal; uncensor; restart a""",
    "operator forgets the only copy": f"""{PAIRS}
        kill a,c; restart a data=lost; tick 500ms; attempt forget c at a; tick 1s; restart c""",
    "operator moves the only copy to another shard": f"""{PAIRS}
        config c replica-no-failover=yes; kill a; restart a data=lost; tick 200ms; attempt replicate c of b
        tick 500ms; config c replica-no-failover=no""",
    "spare replica has the only copy and does not know it": f"""cluster primaries=2 replicas=2 \
        {SETTINGS.replace("=500", "=3000")}; config c allow-replica-migration=yes; kill d,f; tick 1s
        clients off at all; tick 4.3s; partition c | a,b,e; kill a,e; restart a,e data=lost; tick 1.8s
        heal; restart d,f; clients on at all""",
    "old primary has the only copy, and hears of its successor first": f"""{GUARDED_PAIRS}
        kill a; expect within 1s: c is primary; tick 200ms; reshard 0-99 from c to b; tick 200ms; kill c
        restart c data=lost; tick 300ms; censor rumors from b,d,e to a; restart a; tick 300ms; uncensor""",
    "operator forgets the majority": f"""{TRIO}
        partition a | b,c; attempt forget b at a; attempt forget c at a; tick 1.5s; heal""",
    "primary misses two new voters": f"""{TRIO}
        start d witness; start e witness; censor rumors from all to a; drop any from d,e to a
        meet d at b; meet e at b; tick 300ms; partition a,b | c,d,e; tick 1.5s; uncensor; heal""",
    "new voters miss a set": f"""{TRIO}
        start d witness; start e witness; censor sets from a,b to c,d,e; drop SYNC_PROPOSE from a to c,d,e
        stall c; expect within 2s: a waits for b; meet d at c; meet e at c; tick 1s
        partition a,b | c,d,e; tick 1.5s; uncensor; heal; unstall c""",
    "old leader shrinks the set after the promises": f"""{PAIRS}
        censor rumors from all to a; censor sets from c to all; drop SYNC_PROPOSE from c to all; stall c
        drop SYNC_ACCEPTED from c to a; failover c force; tick 800ms; uncensor; heal; unstall c""",
    "voters restart after their promises": f"""{PAIRS}
        censor rumors from all to a; censor sets from c to all; drop SYNC_PROPOSE from c to all; stall c
        drop SYNC_ACCEPTED from c,e to a; drop PREPARE from c to a; failover c force
        tick 50ms; kill b; restart b; tick 50ms; kill d; restart d; tick 700ms; uncensor; heal; unstall c""",
    "leader is erased before its epoch reaches a replica": """cluster primaries=1 replicas=3 sync-durability=yes
        start e witness; start f witness; start g witness; meet e at a; meet f at a; meet g at a
        expect within 2s: e,f,g are voters; config c,d replica-no-failover=yes
        stall b; tick 50ms; clients off at all; tick 20ms; stall c,d; kill a; unstall b
        expect within 1s: b waits for c,d; stall a; restart a; tick 100ms; kill b
        drop PROMISE from all to c; config c replica-no-failover=no; expect within 1s: c is primary
        read c; lag 400; unstall c,d; heal; expect within 1s: c waits for d; tick 380ms; kill c; lag 10
        restart b; tick 200ms; restart c data=lost""",
}

# Mutations


@dataclass(frozen=True)
class Edit:
    """A change to the source code of one function."""

    owner: Any
    function: str
    old: str
    new: str

    def apply(self, monkeypatch: pytest.MonkeyPatch) -> None:
        function: Callable[..., Any] = getattr(self.owner, self.function)
        source = textwrap.dedent(inspect.getsource(function))
        if source.count(self.old) != 1:
            raise LookupError(f"{self.function} must contain {self.old!r} exactly once")
        defined: dict[str, Any] = {}
        exec(f"from __future__ import annotations\n{source.replace(self.old, self.new)}", function.__globals__, defined)
        monkeypatch.setattr(self.owner, self.function, defined[self.function])


NO_ROLE_CHECK = Edit(Acceptor, "_may_answer", "self._view.leads_shard(proposer)", "True")
"""Voters also ignore a proposer that they know to be replaced. That hides the loss of a promise from short drives."""
LONG_LEASE = Edit(Followers, "on_lease_grant", "LEASE_MS *", "20 * LEASE_MS *")
LONG_PROMISE = Edit(Followers, "on_lease_request", "+ LEASE_MS", "+ 20 * LEASE_MS")
"""Together, they make a lease outlast two failovers. Safety must not depend on its length."""
EARLY_PURGE = Edit(Purge, "run", " or host.is_halted()", "")
"""A restarted primary deletes nothing until it leads, but one that was only out of contact does."""

PREPARATIONS = {
    "old primary has the only copy, and hears of its successor first": [EARLY_PURGE],
    "old leader shrinks the set after the promises": [NO_ROLE_CHECK],
    "voters restart after their promises": [NO_ROLE_CHECK],
    "two failovers happen within one lease": [LONG_LEASE, LONG_PROMISE],
}
"""The harmless edits that a drive needs, with or without its rule."""

RULES = {
    "wait for acknowledgements": (
        Edit(Followers, "acknowledged_offset", "in self._followers:", "in ():"),
        "primary is killed",
    ),
    "wait until the shrink is chosen": (
        Edit(Leadership, "_become_proposing", "on_proposed(sync_set)",
             "on_proposed(sync_set); self.followers.on_chosen(sync_set)"),
        "primary is cut off while it shrinks the set",
    ),
    "wait for a joiner before listing it": (
        Edit(Followers, "wanted_members", " and ack[1] >= follower.join_offset", ""),
        "primary is killed while a replica rejoins",
    ),
    "promises reject lower epochs": (
        Edit(Acceptor, "accept", "sync_set.epoch < self._registry.promised_epoch(sync_set.shard_id)", "False"),
        "old leader shrinks the set after the promises",
    ),
    "promises are saved": (
        Edit(Registry, "__init__", "in saved.promises.items()", "in ()"),
        "voters restart after their promises",
    ),
    "sets are saved": (
        Edit(Registry, "__init__", "in saved.sync_sets", "in ()"),
        "cluster restarts, with the only copy last",
    ),
    "compare incarnations": (
        Edit(Registry, "is_intact", "(self._myself.id, self.incarnation) in known.members",
             "self._myself.id in known.in_sync_ids()"),
        "primary restarts empty",
    ),
    "recovery waits for all members": (
        Edit(Copies, "_sync_before_leading", "is_required=True", "is_required=node is self._myself or is_in_time"),
        "cluster restarts, with the only copy last",
    ),
    "compare epochs before offsets": (
        Edit(CopyStatus, "position", "self.config_epoch, self.epoch", "0, 0"),
        "old primary returns with a long tail",
    ),
    "entries after the end of an epoch do not count": (
        Edit(SimNode, "position", "head.epoch_end < 0", "True"),
        "primary restarts without its last write",
    ),
    "commit nothing before the epoch marker": (
        Edit(Followers, "acknowledged_offset", "offset >= self.epoch_offset", "True"),
        "leader is erased before its epoch reaches a replica",
    ),
    "replicas copy only a leader": (
        Edit(Leadership, "admit_replica", "if self._started is None", "return True\n    if self._started is None"),
        "stale replica is elected",
    ),
    "reads need a lease": (
        Edit(Followers, "lease_until_ms", "in self._followers.values()", "in ()"),
        "firewall hides a primary that serves reads",
    ),
    "a new leader waits out its lease": (
        Edit(Leadership, "_take_over", "self.followers.granted_until_ms", "-inf"),
        "firewall hides a primary that serves reads",
    ),
    "no replica joins while an old lease may be valid": (
        Edit(Followers, "wanted_members", "if can_commit", "if True"),
        "two failovers happen within one lease",
    ),
    "claims are confirmed": (
        Edit(ClaimConfirmation, "is_confirmed", "return not slots", "return True"),
        "minority hands off slots",
    ),
    "FINISH waits for a commit": (
        Edit(SlotMove, "_claim", "target.clients.update_commit() < offset", "False"),
        "target is killed after a handoff",
    ),
    "a handoff pauses reads": (
        Edit(SimNode, "readable_slots", "unreleased & ~self.held", "unreleased"),
        "source of a handoff misses the claim",
    ),
    "only a leader exports slots": (
        Edit(admin, "reserve_epoch", " or may_lack_writes", ""),
        "stale replica is elected and exports slots",
    ),
    "FORCE waits for an unseen claim": (
        Edit(SlotHandoff, "blocks_manual_failover", "self._registry.is_sync", "False"),
        "target is replaced by force before its claim is known",
    ),
    "new owners are announced before a purge": (
        Edit(Replication, "_receive", "self._merge(core, records)", "pass"),
        "source is killed after a handoff that only it knows of",
    ),
    "a snapshot names its slots": (
        Edit(Replication, "_start_streaming", "self._merge(host.core, records)", "pass"),
        "replica copies such a source",
    ),
    "FORGET keeps needed copies": (
        Edit(admin, "_require_other_copy", "if is_needed:", "if False:"),
        "operator forgets the only copy",
    ),
    "REPLICATE keeps needed copies": (
        Edit(admin, "replicate", "require_spare_replica(core)", "pass"),
        "operator moves the only copy to another shard",
    ),
    "replicas do not migrate by themselves": (
        Edit(ReplicaMigration, "tick", "if self._registry.is_sync and", "if False and"),
        "spare replica has the only copy and does not know it",
    ),
    "keep the keys that a successor owns": (
        Edit(Leadership, "may_purge_slots_of", "not self._registry.is_sync", "True"),
        "old primary has the only copy, and hears of its successor first",
    ),
    "FORGET needs a majority": (
        Edit(admin, "_require_dispensable", "< core.view.majority()", "< 0"),
        "operator forgets the majority",
    ),
    "a quorum has the same members": (
        Edit(Acceptor, "_may_answer", " or membership != self._registry.membership_digest()", ""),
        "primary misses two new voters",
    ),
    "a learner catches up with a majority": (
        Edit(ConvergenceCheck, "is_reached", "if self._registry.is_sync", "if False"),
        "new voters miss a set",
    ),
}  # fmt: skip


@pytest.mark.parametrize("drive", DRIVES)
def test_unmodified_code_passes(drive: str, monkeypatch: pytest.MonkeyPatch) -> None:
    for preparation in PREPARATIONS.get(drive, ()):
        preparation.apply(monkeypatch)
    run(DRIVES[drive])


@pytest.mark.parametrize("rule", RULES)
def test_removing_a_rule_is_detected(rule: str, monkeypatch: pytest.MonkeyPatch) -> None:
    edit, drive = RULES[rule]
    for preparation in PREPARATIONS.get(drive, ()):
        preparation.apply(monkeypatch)
    edit.apply(monkeypatch)
    with pytest.raises(AssertionError, match=VIOLATION):
        run(DRIVES[drive])


def test_async_mode_loses_acknowledged_writes() -> None:
    with pytest.raises(AssertionError, match=VIOLATION):
        run(f"{TRIO}; go_async; tick 100ms; partition a | b,c; tick 1.5s")
