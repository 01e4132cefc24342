"""Generated histories of real cores: proposals, joins, removals, resets and power cuts, in ever new partitions.

An adversary delivers each vote, each fetch and each piece of news about the members, so bare majorities are common.
"""

from dataclasses import replace
from random import Random

import pytest
from pyredis_cluster.gossip import admin
from pyredis_cluster.gossip.catalog.agreement import CatalogAgreement, State
from pyredis_cluster.gossip.core import ClusterCore
from pyredis_cluster.gossip.model.config import ClusterConfig
from pyredis_cluster.gossip.model.effects import Persist, Send
from pyredis_cluster.gossip.model.messages import Kind, Message
from pyredis_cluster.gossip.model.nodes_conf import initial_text, load
from pyredis_cluster.gossip.state.records import Records
from pyredis_cluster.node.cluster.catalog.model import Change, Holding

from tests.support.cores import FakeReplication, record

PARTITIONS = 12
NODES_MAX = 8


class ForkError(Exception):
    """Two different changes have been chosen for one version."""


class Member:
    """A core, its two files, and the least that a driver must do."""

    def __init__(self, history: History, nodes_conf: str) -> None:
        self.history = history
        self.read_nodes_conf = lambda: nodes_conf
        self.held = Holding()
        self.inbox: list[tuple[Member, Message]] = []
        self.restart()

    def restart(self) -> None:
        saved = load(self.read_nodes_conf())
        myself = replace(saved.records[saved.my_id], catalog=self.held.stamp)
        self.core = ClusterCore(ClusterConfig(), myself, self.history.rng, 0, FakeReplication(), saved)

    def run(self) -> None:
        core, agreement, (catalog, epoch, proposal) = self.core, self.core.catalog, self.held
        core.clock.now_ms += 100
        if agreement.state is State.PREPARED and agreement.ballot.epoch > epoch:
            change = Change(1 + self.history.rng.getrandbits(60), "", {}, core.removals.latest_version())
            self.hold(Holding(catalog, agreement.ballot.epoch, proposal or change))
        elif agreement.state is State.CHOSEN and agreement.ballot.epoch == epoch:
            self.hold(Holding(catalog.apply(proposal)))
            if self.history.chosen.setdefault(catalog.stamp.version, proposal) != proposal:
                raise ForkError
        self.flush()

    def flush(self) -> None:
        self.core.catalog.tick()
        self.core.outbox.rumors.clear()
        for effect in self.core.outbox.take_all(self.core.snapshot):
            if isinstance(effect, Persist) and effect.durable:
                self.read_nodes_conf = effect.render
            elif isinstance(effect, Send) and effect.message.kind in (Kind.CATALOG_REQUEST, Kind.CATALOG_VOTE):
                inbox = self.history.members[int(effect.address[0][-1]) - 1].inbox
                inbox[:] = *inbox[-20:], (self, effect.message)

    def hold(self, holding: Holding) -> None:
        self.held = holding
        self.core.catalog.on_saved(holding.stamp)

    def receive(self, peers: list[Member]) -> None:
        """Take most of the datagrams of these peers, in any order. The others stay, and may arrive much later."""
        agreement, rng = self.core.catalog, self.history.rng
        waiting, self.inbox = rng.sample(self.inbox, len(self.inbox)), []
        for peer, message in waiting:
            if peer not in peers or rng.random() < 0.2:
                self.inbox.append((peer, message))
            elif sender := self.core.nodes.get(message.sender):
                sender.boot = message.boot
                (agreement.on_vote if message.kind == Kind.CATALOG_VOTE else agreement.on_request)(sender, message)
        self.flush()

    def fetch(self, peer: Member) -> None:
        if not self.held.stamp.includes(peer.held.stamp) and peer.core.myself.id in self.core.nodes:
            self.hold(peer.held)
            self.flush()

    def learn_members(self, peer: Member) -> None:
        if not peer.core.removals.is_removed(self.core.myself.id):
            records = [(node.record, False) for node in peer.core.nodes.values()]
            self.core.membership.merge_all(0, records, [*peer.core.removals.entries.values()])


class History:
    """The operator gives up less than half of the first members, so that a member with each change remains."""

    def __init__(self, seed: int) -> None:
        self.rng = Random(seed)
        self.chosen: dict[int, Change] = {}
        records = [record(number + 1, config_epoch=number + 1) for number in range(self.rng.choice([3, 3, 4, 5, 5]))]
        self.members = [Member(self, initial_text(records, each.id)) for each in records]
        self.remaining = [*self.members]
        self.losses_left = (len(records) - 1) // 2

    def run(self) -> None:
        rng, events = self.rng, self.rng.choices([self.join, self.remove, self.reset, self.cut_power], k=2)
        for _ in range(PARTITIONS):
            side = rng.sample(self.members, len(self.members) // 2 + rng.randint(0, 1))
            for _ in range(rng.choice([0, 0, 2])):
                if working := [member for member in side if member in self.remaining]:
                    rng.choice(events)(rng.choice(working), side)
            self.propose(side, rounds=rng.randint(2, 12))
        versions = len(self.chosen)
        for _ in range(20):
            if len(self.chosen) == versions:
                self.propose(self.remaining, rounds=20)
        assert len(self.chosen) > versions, "a cluster without faults makes no change"

    def propose(self, side: list[Member], *, rounds: int) -> None:
        for member in self.rng.choices(side, k=self.rng.randint(1, 2)):
            member.core.catalog.request(member.held.catalog.stamp)
        for member in self.rng.choices(side, k=rounds * len(side)):
            member.learn_members(self.rng.choice(side))
            member.fetch(self.rng.choice(side))
            member.receive(side)
            member.run()
        for member in side:
            member.core.catalog.request(None)

    def join(self, inviter: Member, side: list[Member]) -> None:
        if len(self.members) < NODES_MAX:
            new = record(len(self.members) + 1, config_epoch=len(self.members) + 1)
            joiner = Member(self, initial_text([new], new.id))
            for group in (self.members, self.remaining, side):
                group.append(joiner)
            self.meet(inviter, joiner)

    def meet(self, inviter: Member, joiner: Member) -> None:
        for member, peer in ((joiner, inviter), (inviter, joiner)):
            member.learn_members(peer)
            member.core.outbox.persist()
            member.flush()

    def give_up_one(self, author: Member) -> Member | None:
        others = [each for each in self.remaining if each is not author and each.core.myself.id in author.core.nodes]
        self.losses_left -= 1
        return self.rng.choice(others) if self.losses_left >= 0 else None

    def remove(self, author: Member, side: list[Member]) -> None:
        if victim := self.give_up_one(author):
            self.remaining.remove(victim)
            author.core.membership.forget(author.core.nodes[victim.core.myself.id])
            author.flush()

    def reset(self, inviter: Member, side: list[Member]) -> None:
        if victim := self.give_up_one(inviter):
            admin.reset(victim.core, hard=False, has_keys=False, now_ms=victim.core.now_ms)
            victim.held = Holding()
            victim.flush()
            self.meet(inviter, victim)
            side += [victim] * (victim not in side)

    def cut_power(self, member: Member, side: list[Member]) -> None:
        member.restart()


@pytest.mark.parametrize("seeds", [range(15), pytest.param(range(15, 3000), marks=pytest.mark.long)], ids=str)
@pytest.mark.timeout(1800)
def test_version_has_one_content_and_changes_resume(seeds: range) -> None:
    for seed in seeds:
        print("seed", seed)
        History(seed).run()


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("owner", "name", "replacement"),
    [
        (CatalogAgreement, "_quorum", lambda self: len(self._list_members()) // 2 + 1),
        (CatalogAgreement, "_hash_members", lambda self: 0),
        (Records, "give_up_catalog_votes", lambda self: None),
    ],
)
def test_histories_fork_without_a_rule(
    monkeypatch: pytest.MonkeyPatch, owner: type, name: str, replacement: object
) -> None:
    monkeypatch.setattr(owner, name, replacement)
    with pytest.raises(ForkError):
        for seed in range(1000):
            History(seed).run()
