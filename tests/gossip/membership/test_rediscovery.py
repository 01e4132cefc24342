"""Clusters whose IP addresses change, in virtual time."""

from collections import deque
from contextlib import suppress
from dataclasses import replace

import pytest
from pyredis_cluster.gossip.core import ClusterCore
from pyredis_cluster.gossip.membership.rediscovery import LOOKUPS_PER_ROUND
from pyredis_cluster.gossip.model import slot_set
from pyredis_cluster.gossip.model.config import ClusterConfig
from pyredis_cluster.gossip.model.effects import Resolve, Send, Sync
from pyredis_cluster.gossip.model.errors import Dropped
from pyredis_cluster.gossip.model.messages import Keyring, Kind, RumorKind, decode, encode
from pyredis_cluster.gossip.model.nodes_conf import initial_text, load

from tests.simulator.prng import Prng
from tests.support.cores import Bench, FakeReplication, record

STEP_MS = 20
KEYRING = Keyring([b"secret"])
OLD_IPS = [f"10.0.0.{number}" for number in range(1, 7)]
NEW_IPS = [f"10.0.1.{number}" for number in range(1, 7)]


class Network:
    """Six primaries that can restart at any address, and the DNS records for their hostnames."""

    def __init__(self) -> None:
        records = [
            record(n + 1, hostname=f"node-{n}", config_epoch=n + 1, slots=slot_set.mask_of(range(n * 2731, last)))
            for n, last in enumerate((2731, 5462, 8193, 10924, 13655, 16384))
        ]
        self.disks = [initial_text(records, each.id) for each in records]
        self.cores: dict[str, ClusterCore] = {}
        self.dns: dict[str, list[str]] = {}
        self.lookups: list[str] = []
        self.now_ms = 0.0
        self._rng = Prng(1)

    def start(self, index: int, ip: str, *, knows_its_ip: bool = True) -> None:
        saved = load(self.disks[index])
        mine = saved.records[saved.my_id]
        config = ClusterConfig(announce_ip=ip if knows_its_ip else "")
        mine = replace(mine, ip=config.announce_ip or mine.ip)
        self.cores[ip] = ClusterCore(config, mine, Prng(self._rng.draw()), self.now_ms, FakeReplication(), saved)
        self.dns[mine.hostname] = [ip]

    def start_all(self, ips: list[str], *, knows_its_ip: bool = True) -> None:
        for index, ip in enumerate(ips):
            self.start(index, ip, knows_its_ip=knows_its_ip)

    def stop(self, index: int, ip: str) -> None:
        self.disks[index] = self.cores.pop(ip).dump()

    def run(self, duration_ms: int) -> None:
        for _ in range(duration_ms // STEP_MS):
            self.now_ms += STEP_MS
            for core in self.cores.values():
                core.tick(self.now_ms)
            active = deque(self.cores)
            inputs = 0
            while active:
                inputs += 1
                assert inputs < 5000, "the nodes answer each other without end"
                ip = active.popleft()
                for effect in self.cores[ip].take_effects():
                    active += self._perform(ip, effect)

    def _perform(self, ip: str, effect: object) -> list[str]:
        """Carry out an effect and return the addresses of the nodes that got an input."""
        core = self.cores[ip]
        if isinstance(effect, Resolve):
            self.lookups.append(effect.hostname)
            core.on_resolved(effect.node_id, self.dns.get(effect.hostname, []), self.now_ms)
            return [ip]
        if not isinstance(effect, Send | Sync) or effect.address[0] not in self.cores:
            return []
        peer = self.cores[effect.address[0]]
        with suppress(Dropped):
            if isinstance(effect, Send):
                peer.receive(decode(encode(effect.message, KEYRING), KEYRING), (ip, 17000), self.now_ms)
            else:
                near, far = core.start_exchange(KEYRING, initiator=True), peer.start_exchange(KEYRING, initiator=False)
                data = near.start()
                while data:
                    data = far.feed(data, self.now_ms)
                    near, far = far, near
        return [ip, effect.address[0]]

    def is_healthy(self) -> bool:
        ips = {core.myself.id: ip for ip, core in self.cores.items()}
        return all(
            core.health.ok and not core.failed and {node.id: node.record.ip for node in core.nodes.values()} == ips
            for core in self.cores.values()
        )


@pytest.mark.parametrize("ips", [NEW_IPS, OLD_IPS[1:] + OLD_IPS[:1]], ids=["new", "swapped"])
@pytest.mark.parametrize(("knows_its_ip", "within_ms"), [(True, 4000), (False, 12_000)], ids=["configured", "learned"])
def test_cluster_recovers_when_all_addresses_change(ips: list[str], knows_its_ip: bool, within_ms: int) -> None:
    network = Network()
    network.start_all(ips, knows_its_ip=knows_its_ip)
    network.run(within_ms)
    assert network.is_healthy()


def test_lookups_are_limited_and_repeated_until_dns_is_updated() -> None:
    network = Network()
    network.start_all(NEW_IPS)
    updated, network.dns = network.dns, {}
    network.run(10_000)
    assert not any(core.health.ok for core in network.cores.values())
    assert set(network.lookups) == set(updated)
    assert len(network.lookups) <= 10 * LOOKUPS_PER_ROUND * len(NEW_IPS)
    network.dns = updated
    network.run(3000)
    assert network.is_healthy()


def test_one_node_learns_its_new_address_without_dns() -> None:
    network = Network()
    network.start_all(OLD_IPS, knows_its_ip=False)
    network.run(1000)
    network.stop(0, OLD_IPS[0])
    network.start(0, NEW_IPS[0], knows_its_ip=False)
    network.dns = {}
    network.run(10_000)
    assert network.is_healthy()


def test_ordinary_failure_causes_no_lookups() -> None:
    network = Network()
    network.start_all(OLD_IPS)
    network.run(2000)
    network.stop(0, OLD_IPS[0])
    network.run(5000)
    assert network.lookups == []


@pytest.mark.parametrize(
    ("announce_ip", "reports", "ip"),
    [
        ("", [(b"10.0.0.1", b"10.0.1.1"), (b"10.0.1.1", b"10.0.2.1")], "10.0.1.1"),
        ("10.0.0.1", [(b"10.0.0.1", b"10.0.1.1")], "10.0.0.1"),
        ("", [(b"10.0.0.9", b"10.0.1.1")], "10.0.0.1"),
        ("", [(b"10.0.0.1", b"127.0.0.1")], "10.0.0.1"),
    ],
    ids=["only once", "configured", "outdated report", "loopback"],
)
def test_node_does_not_adopt_every_reported_address(
    announce_ip: str, reports: list[tuple[bytes, bytes]], ip: str
) -> None:
    bench = Bench(record(1), record(2), config=ClusterConfig(announce_ip=announce_ip))
    for report in reports:
        bench.receive(2, Kind.GOSSIP, rumors=((RumorKind.MOVED, bytes.fromhex(bench.core.myself.id), *report),))
    assert bench.core.myself.record.ip == ip
