"""No message can make a core raise an exception, spin, save a file that it cannot load, or send an invalid datagram."""

from collections import deque
from contextlib import suppress
from random import Random

import pytest
from pyredis_cluster.gossip import admin
from pyredis_cluster.gossip.core import ClusterCore
from pyredis_cluster.gossip.model import nodes_conf
from pyredis_cluster.gossip.model.config import ClusterConfig
from pyredis_cluster.gossip.model.effects import Persist, Send, Sync
from pyredis_cluster.gossip.model.errors import ClusterError, Dropped
from pyredis_cluster.gossip.model.member import Address, unpack_record
from pyredis_cluster.gossip.model.messages import Keyring, decode, encode
from pyredis_cluster.gossip.model.slot_set import range_mask

from tests.simulator.prng import Prng
from tests.support.cores import FakeReplication, address, record
from tests.support.senseless import Forger

KEYRING = Keyring()
STEPS = 1200
RECORDS = (
    record(1, slots=range_mask(0, 8191), config_epoch=1),
    record(2, slots=range_mask(8192, 16383), config_epoch=2),
    record(3, primary_id="1" * 40),
    record(4, primary_id="2" * 40),
    record(5, primary_id="1" * 40),
)


class LyingNetwork:
    """Connects real cores, and distorts some of their datagrams."""

    def __init__(self, seed: int) -> None:
        self.rng = Random(seed)
        self.now_ms = 0.0
        self.config = ClusterConfig(sync_durability=seed % 2 == 0)
        self.lie_share = self.rng.choice((0.03, 0.1, 0.4))
        self.cores: dict[Address, ClusterCore] = {}
        self.in_flight: deque[tuple[Address, Send | Sync]] = deque()
        for number, each in enumerate(RECORDS, start=1):
            self.start(address(number), nodes_conf.initial_text(RECORDS, each.id))

    def start(self, at: Address, text: str) -> None:
        saved, data = nodes_conf.load(text), FakeReplication()
        mine = saved.records[saved.my_id]
        data.shard_id, data.epoch = mine.shard_id, saved.current_epoch
        self.cores[at] = core = ClusterCore(self.config, mine, Prng(self.rng.getrandbits(60)), self.now_ms, data, saved)
        core.on_data_loaded(self.now_ms, is_from_journal=True)
        core.copies.on_synced()
        self.apply(at)

    def apply(self, at: Address) -> None:
        core = self.cores[at]
        for effect in core.take_effects():
            if isinstance(effect, Persist):
                assert nodes_conf.load(effect.render()).records.keys() == core.nodes.keys()
                unpack_record(core.myself.record.packed)
            if isinstance(effect, Send):
                decode(encode(effect.message, KEYRING), KEYRING)
            if isinstance(effect, Send | Sync) and effect.address in self.cores:
                self.in_flight.append((at, effect))

    def step(self) -> None:
        self.now_ms += 0.1
        if self.rng.random() < 0.02:
            self.operate(self.rng.choice([*self.cores]))
        elif self.in_flight:
            self.deliver(*self.in_flight.popleft())
        else:
            at = min(self.cores, key=lambda each: self.cores[each].next_deadline_ms())
            self.now_ms = max(self.now_ms, self.cores[at].next_deadline_ms())
            for _ in range(10):
                self.cores[at].tick(self.now_ms)
                self.apply(at)
                if self.cores[at].next_deadline_ms() > self.now_ms:
                    return
                self.now_ms += 0.01
            raise AssertionError("busy loop")

    def deliver(self, source: Address, effect: Send | Sync) -> None:
        core = self.cores[effect.address]
        with suppress(Dropped):
            if isinstance(effect, Send):
                is_lie = self.rng.random() < self.lie_share
                message = Forger(self.rng, core).distort(effect.message) if is_lie else effect.message
                core.receive(decode(encode(message, KEYRING), KEYRING), source, self.now_ms)
            else:
                ours = self.cores[source].start_exchange(KEYRING, initiator=True)
                theirs = core.start_exchange(KEYRING, initiator=False)
                theirs.feed(ours.feed(theirs.feed(ours.start(), self.now_ms), self.now_ms), self.now_ms)
                self.apply(source)
        self.apply(effect.address)

    def operate(self, at: Address) -> None:
        """Start one of the exchanges that an idle cluster does not have."""
        rng, core, now_ms = self.rng, self.cores[at], self.now_ms
        other = rng.choice([*core.nodes])
        operations = (
            lambda: self.start(at, core.dump()),
            lambda: admin.failover(core, rng.choice(("", "force", "takeover")), now_ms),
            lambda: admin.meet(core, rng.choice([*self.cores])[0], 7000, None, now_ms),
            lambda: admin.reserve_epoch(core, other, now_ms),
            lambda: admin.replicate(core, other, has_keys=False, now_ms=now_ms),
            lambda: admin.forget(core, other, now_ms),
            lambda: admin.set_slot_importing(core, 0, other),
            lambda: admin.set_slot_migrating(core, 0, other),
            lambda: admin.set_slot_node(core, 0, other, keys=0, now_ms=now_ms),
        )
        with suppress(ClusterError):
            rng.choice(operations)()
        self.apply(at)


@pytest.mark.parametrize("seed", range(20))
def test_senseless_messages_break_no_core(seed: int) -> None:
    network = LyingNetwork(seed)
    for _ in range(STEPS):
        network.step()
    for core in network.cores.values():
        core.slot_map.check(core.nodes.values())
