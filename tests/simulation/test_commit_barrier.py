"""Output that bypasses the commit barrier must not let later replies through."""

from contextlib import closing

from pyredis_cluster.gossip.model.slots import SLOT_COUNT

from tests.simulator.nodes.script import run_inside, settle
from tests.simulator.nodes.world import World
from tests.support.simulated import simulated


@simulated(topology="cluster", shards=1, replicas=1, is_sync=True)
def test_invalidation_of_a_lost_slot_is_sent_at_once_and_not_held(world: World) -> None:
    primary = world.data_nodes[0]

    def lose_slots() -> int:
        primary.data.journal.append_control([b"PING"])  # No replica has this yet, so all output is held.
        primary.data.tracking.invalidate_slots(range(SLOT_COUNT))
        return primary.data._data_effects.durability.output.held_bytes

    settle(world)
    with closing(world.access.connect(primary.address)) as reader:
        reader.call("HELLO", 3)
        reader.call("CLIENT", "TRACKING", "ON")
        reader.call("GET", "cached")
        assert run_inside(world, primary, lose_slots) == 0
        assert "cached" in str(reader.receive())
