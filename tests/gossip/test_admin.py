"""The CLUSTER admin commands follow Redis's rules and error messages."""

from collections.abc import Callable

import pytest
from pyredis_cluster.gossip import admin
from pyredis_cluster.gossip.core import ClusterCore
from pyredis_cluster.gossip.model import slot_set
from pyredis_cluster.gossip.model.effects import (
    BecomePrimary,
    BecomeReplica,
    DiscardUncommitted,
    DropData,
    Persist,
    Send,
    SlotsLost,
)
from pyredis_cluster.gossip.model.errors import ClusterError, StaleEpoch
from pyredis_cluster.gossip.model.member import NO_CATALOG, WITNESS
from pyredis_cluster.gossip.model.messages import MEET_PADDED_BYTES, Kind, RumorKind
from pyredis_cluster.gossip.model.slot_map import HINT_MAX_MS, UNBOUND_HINT_MAX_MS
from pyredis_cluster.gossip.ownership.voting import slots_digest

from tests.support.cores import Bench, address, of_type, record

A, B, C = ("1" * 40, "2" * 40, "3" * 40)
NOW = 1000.0


def three() -> Bench:
    """Return node 1 (slots 0-99) of a cluster with node 2 (slots 100-199) and its replica, node 3."""
    return Bench(
        record(1, slots=slot_set.range_mask(0, 99), config_epoch=1),
        record(2, slots=slot_set.range_mask(100, 199), config_epoch=2),
        record(3, primary_id=B, shard_id="2" * 40),
    )


def replica() -> Bench:
    return Bench(record(1, primary_id=B, shard_id="2" * 40), record(2, slots=slot_set.ALL_SLOTS, config_epoch=2))


Operation = Callable[[ClusterCore], object]


@pytest.mark.parametrize(
    ("operation", "text"),
    [
        (lambda core: admin.add_slots(core, [150], NOW), "Slot 150 is already busy"),
        (lambda core: admin.add_slots(core, [300, 300], NOW), "Slot 300 specified multiple times"),
        (lambda core: admin.del_slots(core, [300], NOW), "Slot 300 is already unassigned"),
        (lambda core: admin.forget(core, "f" * 40, NOW), f"Unknown node {'f' * 40}"),
        (lambda core: admin.forget(core, A, NOW), "I tried hard but I can't forget myself..."),
        (lambda core: admin.failover(core, "", NOW), "You should send CLUSTER FAILOVER to a replica"),
        (
            lambda core: admin.meet(core, "localhost", 1, None, NOW),
            "Invalid node address specified: localhost:1",
        ),
        (
            lambda core: admin.meet(core, "1.2.3.4", 0, None, NOW),
            "Invalid node address specified: 1.2.3.4:0",
        ),
        (lambda core: admin.set_slot_migrating(core, 150, B), "I'm not the owner of hash slot 150"),
        (
            lambda core: admin.set_slot_migrating(core, 1, "f" * 40),
            f"I don't know about node {'f' * 40}",
        ),
        (lambda core: admin.set_slot_migrating(core, 1, C), "Target node is not a master"),
        (lambda core: admin.set_slot_importing(core, 1, B), "I'm already the owner of hash slot 1"),
        (
            lambda core: admin.set_slot_node(core, 1, B, keys=3, now_ms=NOW),
            "Can't assign hashslot 1 to a different node while I still hold keys for this hash slot.",
        ),
        (
            lambda core: admin.set_slot_node(core, 1, C, keys=0, now_ms=NOW),
            "Target node is not a master",
        ),
        (
            lambda core: admin.set_config_epoch(core, 3, NOW),
            "The user can assign a config epoch only when the node does not know any other node.",
        ),
        (
            lambda core: admin.replicate(core, B, has_keys=False, now_ms=NOW),
            "To set a master the node must be empty and without assigned slots.",
        ),
        (lambda core: admin.replicate(core, A, has_keys=False, now_ms=NOW), "Can't replicate myself"),
        (
            lambda core: admin.replicate(core, C, has_keys=False, now_ms=NOW),
            "I can only replicate a master, not a replica.",
        ),
        (
            lambda core: admin.reset(core, hard=False, has_keys=True, now_ms=NOW),
            "CLUSTER RESET can't be called with master nodes containing keys",
        ),
        (
            lambda core: admin.flush_slots(core, has_keys=True, now_ms=NOW),
            "DB must be empty to perform CLUSTER FLUSHSLOTS.",
        ),
    ],
)
def test_invalid_command_on_a_primary_gives_the_redis_error_and_changes_nothing(
    operation: Operation, text: str
) -> None:
    bench = three()
    before = (bench.core.view.digest, bench.core.current_epoch)
    with pytest.raises(ClusterError) as caught:
        operation(bench.core)
    assert str(caught.value) == text
    assert (bench.core.view.digest, bench.core.current_epoch) == before
    assert not of_type(bench.effects(), Persist)


@pytest.mark.parametrize(
    ("operation", "text"),
    [
        (lambda core: admin.set_slot_stable(core, 1, 0), "Please use SETSLOT only with masters."),
        (lambda core: admin.forget(core, B, NOW), "Can't forget my master!"),
    ],
)
def test_invalid_command_on_a_replica_gives_the_redis_error(operation: Operation, text: str) -> None:
    with pytest.raises(ClusterError) as caught:
        operation(replica().core)
    assert str(caught.value) == text


OURSELVES = "This node is a witness: it votes, but holds no slots and no data"
ANOTHER = f"Node {B} is a witness: it holds no slots and no data"


@pytest.mark.parametrize(
    "operation",
    [
        lambda core: admin.add_slots(core, [1], NOW),
        lambda core: admin.replicate(core, B, has_keys=False, now_ms=NOW),
        lambda core: admin.set_slot_importing(core, 1, B),
        lambda core: admin.set_slot_node(core, 1, A, keys=0, now_ms=NOW),
        lambda core: admin.claim_slots(core, 1, 99, NOW),
    ],
)
def test_witness_cannot_own_slots_or_replicate(operation: Operation) -> None:
    with pytest.raises(ClusterError, match=OURSELVES):
        operation(Bench(record(1, flags=WITNESS), record(2)).core)


@pytest.mark.parametrize(
    ("slots", "operation"),
    [
        (0, lambda core: admin.replicate(core, B, has_keys=False, now_ms=NOW)),
        (2, lambda core: admin.set_slot_migrating(core, 1, B)),
        (2, lambda core: admin.set_slot_node(core, 1, B, keys=0, now_ms=NOW)),
    ],
)
def test_witness_cannot_be_given_slots_or_replicas(slots: int, operation: Operation) -> None:
    core = Bench(record(1, slots=slots), record(2, flags=WITNESS)).core
    with pytest.raises(ClusterError, match=ANOTHER):
        operation(core)


def test_a_witness_votes() -> None:
    bench = Bench(record(1, flags=WITNESS), record(2, slots=1), record(3, primary_id=B))
    assert len(bench.core.view.voters()) == 3
    assert bench.core.voter.can_vote()


def test_meet_is_repeated_until_it_is_answered() -> None:
    bench = Bench(record(1))
    admin.meet(bench.core, "10.0.0.2", 7000, None, NOW)
    (invitation,) = bench.sent(Kind.MEET)
    assert invitation.address == address(2)
    bench.receive(2, Kind.MEET_PONG, invitation.message.body[0], "10.0.0.1", record(2).packed, 0)
    assert B in bench.core.nodes
    bench.pass_time(1000)
    assert bench.core.stats.sent[Kind.MEET] == 1


def test_meet_is_repeated_until_the_invitee_accepts_the_membership() -> None:
    bench = Bench(record(1))
    admin.meet(bench.core, "10.0.0.2", 7000, None, NOW)
    (invitation,) = bench.sent(Kind.MEET)
    bench.receive(2, Kind.MEET_PONG, invitation.message.body[0], "10.0.0.1", record(2).packed, 77)
    (proof,) = bench.sent(Kind.PROOF)
    assert proof.message.body == (77,)
    bench.pass_time(400)
    assert bench.core.stats.sent[Kind.MEET] == 2
    bench.receive(2, Kind.GOSSIP)
    bench.pass_time(1000)
    assert bench.core.stats.sent[Kind.MEET] == 2


def test_forget_cancels_a_pending_meet() -> None:
    bench = Bench(record(1))
    admin.meet(bench.core, "10.0.0.2", 7000, None, bench.now_ms)
    (invitation,) = bench.sent(Kind.MEET)
    bench.receive(2, Kind.MEET_PONG, invitation.message.body[0], "10.0.0.1", record(2).packed, 77)
    admin.forget(bench.core, B, bench.now_ms)
    bench.pass_time(1000)
    assert bench.core.stats.sent[Kind.MEET] == 1


def invite(bench: Bench, dialled: str = "10.0.0.1") -> None:
    """Complete a MEET from node 2."""
    packed = record(2).packed
    bench.receive(2, Kind.MEET, 5, dialled, packed, bytes(MEET_PADDED_BYTES - len(packed)))
    (answer,) = bench.sent(Kind.MEET_PONG)
    bench.receive(2, Kind.PROOF, answer.message.body[3], rumors=((int(RumorKind.RECORD), packed),))


def test_learner_votes_once_a_majority_knows_it() -> None:
    """Otherwise it could form a second majority with the node that invited it."""
    bench = Bench(record(1))
    invite(bench)
    assert bench.core.myself.is_learner
    bench.core.merge(record(3, slots=1, config_epoch=1))
    assert not bench.core.voter.can_vote()
    assert bench.core.view.majority() == 2
    bench.hear_from(2)
    bench.core.clock.now_ms += bench.core.config.rejoin_delay_ms
    bench.core.clock.mark_dirty()
    bench.effects()
    assert bench.core.myself.is_learner, "one of two is no majority, for however long it was in reach"
    bench.hear_from(3)
    assert bench.core.myself.is_learner, "it may lack a change of the catalog"
    bench.receive(3, Kind.CATALOG_VOTE, 0, False, bench.core.catalog.ballot.digest, 0, *NO_CATALOG)
    bench.effects()
    assert not bench.core.myself.is_learner
    assert bench.core.voter.can_vote()


def test_node_with_slots_joins_as_a_voter() -> None:
    bench = Bench(record(1, slots=1, config_epoch=1))
    invite(bench)
    assert not bench.core.myself.is_learner


def test_a_node_learns_its_address_from_the_invitation() -> None:
    bench = Bench(record(1, ip=""))
    invite(bench, "10.9.9.9")
    assert bench.core.myself.record.ip == "10.9.9.9"


def test_meet_ends_the_removal_of_only_that_node() -> None:
    bench = three()
    admin.forget(bench.core, C, NOW)
    admin.forget(bench.core, B, NOW)
    invite(bench)
    assert B in bench.core.nodes
    assert C not in bench.core.nodes


def test_forget_is_saved_and_broadcast_and_does_not_expire() -> None:
    bench, peer = three(), Bench(record(2), record(1), record(3))
    admin.forget(bench.core, C, NOW)
    effects = bench.effects()
    peer.receive(1, Kind.GOSSIP, rumors=of_type(effects, Send, Kind.GOSSIP)[0].message.rumors)
    assert of_type(effects, Persist)[0].durable and of_type(peer.effects(), Persist)[0].durable
    for core in (bench.core, peer.core):
        core.advance(NOW + 1e9)
        core.merge(record(3, primary_id=B))
        assert C not in core.nodes
        admin.forget(core, C, core.now_ms)


def test_replicate_turns_a_primary_into_a_replica() -> None:
    bench = Bench(record(1), record(2, slots=1))
    admin.replicate(bench.core, B, has_keys=False, now_ms=NOW)
    effects = bench.effects()
    assert of_type(effects, BecomeReplica) == [BecomeReplica(B, "10.0.0.2", 7000)]
    assert isinstance(effects[0], Persist)
    assert bench.core.myself.record.shard_id == "2" * 40


def test_takeover_needs_no_votes() -> None:
    bench = replica()
    admin.failover(bench.core, "takeover", NOW)
    effects = bench.effects()
    assert of_type(effects, BecomePrimary) == [BecomePrimary(B)]
    assert bench.core.myself.owned == slot_set.ALL_SLOTS
    assert bench.core.myself.config_epoch == bench.core.current_epoch > 2


def test_the_importing_node_claims_a_slot_under_a_new_epoch() -> None:
    bench = three()
    admin.set_slot_importing(bench.core, 150, B)
    admin.set_slot_node(bench.core, 150, A, keys=0, now_ms=NOW)
    assert bench.core.slot_map.owners[150] is bench.core.myself
    assert bench.core.myself.config_epoch == 3
    assert not bench.core.slot_map.importing


def test_primary_with_a_replica_needs_a_vote_for_each_slot_with_keys() -> None:
    bench = three()
    core = bench.core
    core.merge(record(4, primary_id=A, shard_id=A))
    for epoch, slot in enumerate((151, 152), start=3):
        admin.set_slot_importing(core, slot, B)
        for number in (2, 3):
            with pytest.raises(ClusterError, match="majority"):
                admin.set_slot_node(core, slot, A, keys=1, now_ms=NOW)
            assert slot in core.slot_map.importing
            bench.receive(number, Kind.AUTH_ACK, epoch, False)
        admin.set_slot_node(core, slot, A, keys=1, now_ms=NOW)
        assert core.myself.config_epoch == epoch
    admin.set_slot_node(core, 153, A, keys=0, now_ms=NOW)
    assert core.myself.config_epoch == 4 and core.slot_map.owners[153] is core.myself


def imported() -> Bench:
    """Return `three` after node 1 has claimed slot 150 from node 2, which has not heard of that."""
    bench = three()
    admin.set_slot_importing(bench.core, 150, B)
    admin.set_slot_node(bench.core, 150, A, keys=0, now_ms=NOW)
    bench.effects()
    return bench


SOURCE_SLOTS = slot_set.range_mask(100, 199)


def test_source_can_take_back_a_slot_that_it_has_released() -> None:
    bench = imported()
    bench.core.merge(record(2, version=2, slots=SOURCE_SLOTS & ~(1 << 150), config_epoch=2))
    bench.core.merge(record(2, version=3, slots=SOURCE_SLOTS, config_epoch=9))
    assert of_type(bench.effects(), SlotsLost) == [SlotsLost(1 << 150)]


def test_source_stops_serving_a_slot_and_drops_it_after_the_targets_claim() -> None:
    bench = three()
    core = bench.core
    admin.set_slot_migrating(core, 5, B)
    admin.set_slot_node(core, 5, B, keys=0, now_ms=NOW)
    assert core.slot_map.owners[5] is core.nodes[B]
    assert core.myself.record.slots >> 5 & 1, "still claimed, so that no node sees the slot without an owner"
    bench.effects()
    core.merge(record(2, version=2, slots=slot_set.range_mask(100, 199) | 1 << 5, config_epoch=3))
    assert not core.myself.record.slots >> 5 & 1
    assert of_type(bench.effects(), SlotsLost) == [SlotsLost(1 << 5)]
    assert 5 not in core.slot_map.migrating


@pytest.mark.parametrize("was_migrating", [False, True])
@pytest.mark.parametrize("repeats", [1, 2])
def test_slot_that_its_target_never_claims_is_still_migrating(was_migrating: bool, repeats: int) -> None:
    core = three().core
    if was_migrating:
        admin.set_slot_migrating(core, 5, B)
    for _ in range(repeats):
        admin.set_slot_node(core, 5, B, keys=0, now_ms=NOW)
    core.tick(NOW + HINT_MAX_MS)
    assert core.slot_map.owners[5] is core.myself
    assert core.slot_map.migrating == {5: core.nodes[B]}


def test_slot_that_is_imported_back_before_its_targets_claim_is_closed() -> None:
    core = three().core
    admin.set_slot_node(core, 5, B, keys=0, now_ms=NOW)
    admin.set_slot_importing(core, 5, B)
    admin.set_slot_node(core, 5, A, keys=1, now_ms=NOW)
    assert core.slot_map.owners[5] is core.myself
    assert not core.slot_map.migrating


def test_deleting_a_foreign_slot_and_adding_it_with_a_bump_takes_it_over() -> None:
    bench = three()
    admin.del_slots(bench.core, [150], NOW)
    admin.add_slots(bench.core, [150], NOW)
    assert admin.bump_epoch(bench.core, NOW)
    bench.core.merge(record(2, version=2, slots=slot_set.range_mask(100, 199), config_epoch=2))
    assert bench.core.slot_map.owners[150] is bench.core.myself


@pytest.mark.parametrize("command", ["addslots", "setslot"])
def test_foreign_slot_that_is_taken_without_a_bump_returns_to_its_owner(command: str) -> None:
    core = three().core
    admin.del_slots(core, [150], NOW)
    if command == "addslots":
        admin.add_slots(core, [150], NOW)
    else:
        admin.set_slot_node(core, 150, A, keys=0, now_ms=NOW, may_wait=False)
    core.tick(NOW + UNBOUND_HINT_MAX_MS)
    assert core.slot_map.owners[150] is core.nodes[B]
    assert not core.myself.record.slots >> 150 & 1


def test_slot_with_a_weaker_claimant_can_be_deleted_and_added_again() -> None:
    core = three().core
    admin.bump_epoch(core, NOW)
    core.merge(record(2, version=2, slots=SOURCE_SLOTS | 1 << 5, config_epoch=2))
    admin.del_slots(core, [5], NOW)
    admin.add_slots(core, [5], NOW)
    core.tick(NOW + UNBOUND_HINT_MAX_MS)
    assert core.slot_map.owners[5] is core.myself


def test_bumpepoch_keeps_the_greatest_epoch() -> None:
    bench = three()
    assert admin.bump_epoch(bench.core, NOW)
    assert bench.core.myself.config_epoch == 3
    assert not admin.bump_epoch(bench.core, NOW)


def test_a_soft_reset_keeps_the_id_and_a_hard_one_does_not() -> None:
    bench = replica()
    admin.reset(bench.core, hard=False, has_keys=True, now_ms=NOW)
    effects = bench.effects()
    assert of_type(effects, BecomePrimary) and of_type(effects, DropData)
    assert [*bench.core.nodes] == [A]
    admin.reset(bench.core, hard=True, has_keys=False, now_ms=NOW)
    assert A not in bench.core.nodes
    assert bench.core.myself.id in bench.core.nodes
    assert (bench.core.current_epoch, bench.core.myself.config_epoch) == (0, 0)
    assert bench.core.view.digest == bench.core.myself.digest


def reserved(source: Bench, target: int) -> int:
    """Reserve an epoch on `source` for a claim by the given node."""
    assert not admin.reserve_epoch(source.core, record(target).id, NOW)
    source.receive(target, Kind.AUTH_ACK, source.core.current_epoch, False)
    return admin.reserve_epoch(source.core, record(target).id, NOW)


def test_handoff_moves_all_slots_at_once() -> None:
    source, target = (
        three(),
        Bench(
            record(2, slots=slot_set.range_mask(100, 199), config_epoch=2),
            record(1, slots=slot_set.range_mask(0, 99), config_epoch=1),
        ),
    )
    slots = slot_set.range_mask(10, 19)
    admin.claim_slots(target.core, slots, reserved(source, 2), NOW)
    admin.apply_claim(source.core, target.core.myself.record, NOW)
    assert all(source.core.slot_map.owners[slot] is source.core.nodes[B] for slot in range(10, 20))
    assert source.core.myself.record.slots == slot_set.range_mask(0, 99) & ~slots


def test_claim_loses_after_the_source_has_taken_the_slots_back() -> None:
    source, target = (
        three(),
        Bench(
            record(2, slots=slot_set.range_mask(100, 199), config_epoch=2),
            record(1, slots=slot_set.range_mask(0, 99), config_epoch=1),
        ),
    )
    slots = slot_set.range_mask(10, 19)
    epoch = reserved(source, 2)
    assert not admin.take_back_slots(source.core, NOW)
    source.receive(3, Kind.AUTH_ACK, source.core.current_epoch, False)
    assert admin.take_back_slots(source.core, NOW)
    admin.claim_slots(target.core, slots, epoch, NOW)
    for bench, other in ((source, target), (target, source)):
        bench.core.merge(other.core.myself.record)
        assert all(bench.core.slot_map.owners[slot].id == source.core.myself.id for slot in range(10, 20))


def test_no_epoch_is_taken_during_a_handoff() -> None:
    """It would override the target's claim."""
    bench = three()
    bench.replication.hands_over = True
    admin.set_slot_importing(bench.core, 150, B)
    for operation in (
        lambda: admin.claim_slots(bench.core, 1 << 150, 9, NOW),
        lambda: admin.bump_epoch(bench.core, NOW),
        lambda: admin.set_slot_node(bench.core, 150, A, keys=0, now_ms=NOW),
    ):
        with pytest.raises(ClusterError, match="try again later"):
            operation()
    assert bench.core.myself.config_epoch == 1
    assert bench.core.slot_map.importing


def test_setslot_hint_survives_new_records_of_either_side() -> None:
    bench = three()
    admin.set_slot_node(bench.core, 5, B, keys=0, now_ms=NOW)
    bench.core.change_self(hostname="changed")
    bench.core.merge(record(2, version=2, slots=slot_set.range_mask(100, 199), config_epoch=2))
    assert bench.core.slot_map.owners[5] is bench.core.nodes[B]
    assert admin.bump_epoch(bench.core, NOW)
    assert bench.core.slot_map.owners[5] is bench.core.nodes[B]
    assert not bench.core.myself.record.slots >> 5 & 1


@pytest.mark.parametrize("epochs", [(9, 2), (1, 9)])
def test_claim_under_an_overtaken_epoch_is_rejected(epochs: tuple[int, int]) -> None:
    mine, theirs = epochs
    target = Bench(record(1, slots=1, config_epoch=mine), record(2, slots=2, config_epoch=theirs))
    with pytest.raises(StaleEpoch):
        admin.claim_slots(target.core, 2, 9, NOW)
    admin.claim_slots(target.core, 2, 10, NOW)


def test_loss_of_slots_is_saved_durably() -> None:
    bench = three()
    moved = slot_set.range_mask(0, 9)
    bench.core.merge(record(2, version=2, slots=moved | slot_set.range_mask(100, 199), config_epoch=3))
    (saved,) = of_type(bench.effects(), Persist)
    assert saved.durable
    assert not bench.core.myself.record.slots & moved


@pytest.mark.parametrize(
    "operation",
    [
        lambda core: admin.add_slots(core, [300], NOW),
        lambda core: admin.del_slots(core, [1], NOW),
        lambda core: admin.flush_slots(core, has_keys=False, now_ms=NOW),
        lambda core: admin.reset(core, hard=False, has_keys=False, now_ms=NOW),
        lambda core: admin.bump_epoch(core, NOW),
        lambda core: admin.set_slot_importing(core, 150, B),
        lambda core: admin.set_slot_migrating(core, 1, B),
        lambda core: admin.set_slot_node(core, 150, A, keys=0, now_ms=NOW),
        lambda core: admin.set_slot_node(core, 1, B, keys=0, now_ms=NOW),
    ],
)
def test_primary_that_may_have_been_replaced_changes_no_slots(operation: Operation) -> None:
    bench = three()
    bench.core.merge(record(4, primary_id=A, shard_id=A))
    bench.core.health.require_confirmation()
    with pytest.raises(ClusterError, match="may have been replaced"):
        operation(bench.core)
    for number in (2, 3):
        bench.hear_from(number)
    bench.core.reservation.request_epoch(bench.core.myself)  # Taking a slot needs a vote.
    for number in (2, 3):
        bench.receive(number, Kind.AUTH_ACK, bench.core.current_epoch, False)
    operation(bench.core)


@pytest.mark.parametrize("is_confirmed", [False, True])
@pytest.mark.parametrize("is_claim_first", [False, True])
def test_giving_a_slot_away_discards_replies_only_under_an_unconfirmed_claim(
    is_confirmed: bool, is_claim_first: bool
) -> None:
    bench = three()
    core, claims = bench.core, bench.core.leadership.claims
    admin.set_slot_migrating(core, 99, B)
    core.durability.is_sync = True
    claims.tick()
    if is_confirmed:
        bench.receive(2, Kind.CLAIM_ANSWER, 1, slots_digest(core.myself.owned), True)
    steps = [
        lambda: admin.set_slot_node(core, 99, B, keys=0, now_ms=NOW),
        lambda: core.merge(record(2, slots=slot_set.range_mask(99, 199), config_epoch=3, version=9)),
    ]
    discards = []
    for step in reversed(steps) if is_claim_first else steps:
        claims.tick()
        step()
        discards.append(bool(of_type(bench.effects(), DiscardUncommitted)))
    assert discards == [not is_confirmed, False]
    assert core.myself.record.slots == slot_set.range_mask(0, 98)
