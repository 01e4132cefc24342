"""What happens to a cluster while clients use it. A change yields wherever a moment may pass."""

import signal
from collections.abc import Callable, Iterator
from random import Random

from pyredis_cluster.admin.plan import Address
from pyredis_cluster.gossip.model.slot_set import mask_of, slots_of
from pyredis_cluster.gossip.model.slots import key_slot

from ..machine.network import StreamSocket
from ..script import wait_for
from ..world import DATA_DIRECTORY, Node, World

Change = Callable[[World, Random], Iterator[None]]

TAGS = [b"{%d}" % number for number in range(6)]
"""The hash tags of all keys and shard channels, so that each migration moves some."""
OUTAGE_S = 5.0
"""Long enough for a failover, for the clients' timeouts, and for a cache to distrust a node."""


def _choose_move(world: World, rng: Random) -> tuple[list[int], Node, Node]:
    """Return some slots with keys, their owner and another primary. The owner keeps keys for its replicas to serve."""
    used = [key_slot(tag) for tag in TAGS]
    owned = {node: [slot for slot in used if node.core.myself.owned >> slot & 1] for node in world.list_primaries()}
    source = rng.choice([node for node, slots in owned.items() if len(slots) > 1])
    slots = owned.pop(source)
    return rng.sample(slots, rng.randrange(1, len(slots))), source, rng.choice([*owned])


def move_atomically(world: World, rng: Random) -> Iterator[None]:
    slots, source, target = _choose_move(world, rng)
    lowest = next(slots_of(source.core.myself.owned & ~mask_of(map(key_slot, TAGS))))
    ranges = [each for each in sorted({lowest, *slots}) for _ in range(2)]
    source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", *ranges, "NODE", target.core.myself.id)
    yield
    wait_for(world, lambda: not source.core.myself.owned >> lowest & 1)


def move_with_setslot(world: World, rng: Random) -> Iterator[None]:
    return _move_with_setslot(world, rng, key_by_key="no")


def move_key_by_key(world: World, rng: Random) -> Iterator[None]:
    return _move_with_setslot(world, rng, key_by_key="yes")


def _move_with_setslot(world: World, rng: Random, *, key_by_key: str) -> Iterator[None]:
    (slot, *_), source, target = _choose_move(world, rng)
    for node in (source, target):
        node.call("CONFIG", "SET", "cluster-migrate-key-by-key", key_by_key)
    target.call("CLUSTER", "SETSLOT", slot, "IMPORTING", source.core.myself.id)
    source.call("CLUSTER", "SETSLOT", slot, "MIGRATING", target.core.myself.id)
    if not (keys := source.call("CLUSTER", "GETKEYSINSLOT", slot, 1000)):
        yield
    for key in keys:
        source.call("MIGRATE", target.address.host, target.address.port, key, 0, 1000)
        yield
    for node in (target, source):
        node.call("CLUSTER", "SETSLOT", slot, "NODE", target.core.myself.id)


def fail_over(world: World, rng: Random) -> Iterator[None]:
    (replica := rng.choice(world.list_replicas())).call("CLUSTER", "FAILOVER")
    yield
    wait_for(world, lambda: not replica.data.state.is_replica)


def add_replica(world: World, rng: Random) -> Iterator[None]:
    primary, node = rng.choice(world.list_primaries()), world.create_data_node()
    world.data_nodes.append(node)
    node.start()
    wait_for(world, lambda: node.is_ready)
    primary.call("CLUSTER", "MEET", *node.client_endpoint)
    yield
    world.wait_until("unavailable", world.find_disagreement)
    node.call("CLUSTER", "REPLICATE", primary.core.myself.id)


def restart_empty(world: World, rng: Random) -> Iterator[None]:
    (primary := rng.choice(world.list_primaries())).process.terminate(signal.SIGKILL)
    primary.process.rmtree(f"{DATA_DIRECTORY}/appendonlydir", ignore_errors=True)
    primary.start()
    yield


def stop_replica(world: World, rng: Random) -> Iterator[None]:
    (replica := rng.choice(world.list_replicas())).process.terminate(signal.SIGKILL)
    world.scheduler.sleep(OUTAGE_S / 2)
    yield
    replica.start()


def freeze_primary(world: World, rng: Random) -> Iterator[None]:
    (primary := rng.choice(world.list_primaries())).process.freeze()
    world.scheduler.sleep(OUTAGE_S)
    yield
    primary.process.thaw()


def delay_replies(world: World, rng: Random) -> Iterator[None]:
    """Let a primary run the clients' commands, but hold up its replies until they have timed out."""
    with world.network.cut([(rng.choice(world.list_primaries()).machine, world.applications[0].machine)]):
        world.scheduler.sleep(OUTAGE_S / 2)
        yield


def reset_connections(world: World, rng: Random) -> Iterator[None]:
    process = world.applications[0]
    for _ in range(10):
        for sock in process.descriptors.values():
            if isinstance(sock, StreamSocket) and sock.peer and sock.peer.process is not process and rng.random() < 0.3:
                sock.reset()
        yield


def interrupt_dns(world: World, rng: Random) -> Iterator[None]:
    machine = world.applications[0].machine
    machine.can_resolve = False
    yield from reset_connections(world, rng)
    machine.can_resolve = True


def change_addresses(world: World, rng: Random) -> Iterator[None]:
    """Restart all nodes at new addresses. The names follow, and the old addresses drop all packets."""
    for node in world.nodes:
        node.machine.cut_power()
    for node in world.nodes:
        silent = world.add_machine(f"silent{len(world.machines)}")
        silent.is_on = False
        world.network.machines[node.address.host] = silent
        for sock in world.applications[0].descriptors.values():
            if isinstance(sock, StreamSocket) and sock.peer and sock.peer.machine is node.machine:
                sock.peer.machine = silent
        node.move_to(Address(silent.ip, node.address.port))
    yield
    for node in world.nodes:
        node.start()


PLANNED: list[Change] = [move_atomically, move_with_setslot, move_key_by_key, fail_over, add_replica]
"""No call may fail because of these."""
FAULTS: list[Change] = [
    restart_empty,
    stop_replica,
    freeze_primary,
    delay_replies,
    reset_connections,
    interrupt_dns,
    change_addresses,
]
