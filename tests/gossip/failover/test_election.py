"""Elections and manual failovers: eligibility, votes and their persistence."""

import pytest
from pyredis_cluster.gossip import admin
from pyredis_cluster.gossip.failover.manual import CATCH_UP_LAG_BYTES, CATCH_UP_MS, MANUAL_PAUSE_MS, THROTTLE_PAUSE_MS
from pyredis_cluster.gossip.model import slot_set
from pyredis_cluster.gossip.model.effects import BecomePrimary, BecomeReplica, PauseWrites, Persist, ResumeWrites, Send
from pyredis_cluster.gossip.model.member import BEHIND, LEARNER
from pyredis_cluster.gossip.model.messages import Kind, RumorKind
from pyredis_cluster.gossip.model.nodes_conf import load
from pyredis_cluster.gossip.model.position import CAN_LEAD, CANDIDATE, INTACT
from pyredis_cluster.gossip.ownership.voting import EPOCH_STEP, slots_digest

from tests.support.cores import Bench, address, of_type, record

P, R, S, V = ("1" * 40, "2" * 40, "3" * 40, "4" * 40)
SLOTS = slot_set.range_mask(0, 99)
CLAIM = slots_digest(SLOTS)


def members(me: int) -> Bench:
    """Return node `me` of a cluster with primaries 1, 4 and 5, in which 2 and 3 are replicas of 1."""
    records = {
        1: record(1, slots=SLOTS, config_epoch=1),
        2: record(2, primary_id=P, shard_id="1" * 40),
        3: record(3, primary_id=P, shard_id="1" * 40),
        4: record(4, slots=slot_set.ALL_SLOTS & ~SLOTS, config_epoch=2),
        5: record(5, config_epoch=3),
    }
    mine = records.pop(me)
    return Bench(mine, *records.values())


def fail_primary(bench: Bench) -> None:
    bench.core.merger.mark_failed(bench.core.nodes[P], origin=False)


def ask(
    voter: Bench, candidate: int, epoch: int, *, slots_epoch: int = 1, claim: int | None = None, manual: bool = False
) -> list[Send]:
    """Send a vote request to `voter` and return its reply."""
    claim = CLAIM if claim is None else claim
    voted = voter.core.view.last_vote_epoch
    body = epoch, bytes.fromhex(P), slots_epoch, claim, manual, 0
    voter.receive(candidate, Kind.AUTH_REQUEST, *body, epoch=epoch, flags=CAN_LEAD | INTACT | CANDIDATE)
    effects = voter.effects()
    acks = of_type(effects, Send, Kind.AUTH_ACK)
    assert bool(acks) != bool(of_type(effects, Send, Kind.AUTH_NACK))
    if acks and epoch > voted:
        assert isinstance(effects[0], Persist) and effects[0].durable
    return acks


def test_the_vote_is_saved_before_it_is_sent() -> None:
    voter = members(4)
    fail_primary(voter)
    voter.effects()
    voter.receive(2, Kind.AUTH_REQUEST, 7, bytes.fromhex(P), 1, CLAIM, False, 0, epoch=7)
    effects = voter.effects()
    assert isinstance(effects[0], Persist)
    assert effects[0].durable
    assert "lastVoteEpoch 7" in effects[0].render()
    assert len(of_type(effects, Send, Kind.AUTH_ACK)) == 1


def test_voter_votes_once_per_epoch_and_repeats_a_lost_reply() -> None:
    voter = members(4)
    fail_primary(voter)
    assert ask(voter, 2, 7)
    assert not ask(voter, 3, 7)
    voter.receive(2, Kind.AUTH_REQUEST, 7, bytes.fromhex(P), 1, CLAIM, False, 0, epoch=7)
    assert voter.sent(Kind.AUTH_ACK)


def test_healthy_primary_is_replaced_only_by_a_manual_request() -> None:
    voter = members(4)
    assert not ask(voter, 2, 7)
    assert ask(voter, 2, 8, manual=True)


def test_no_vote_for_a_foreign_replica_or_an_outdated_claim() -> None:
    voter = members(4)
    fail_primary(voter)
    assert not ask(voter, 5, 7)
    assert not ask(voter, 2, 8, slots_epoch=0)


def test_voter_waits_before_voting_for_a_sibling() -> None:
    voter = members(4)
    fail_primary(voter)
    assert ask(voter, 2, 7)
    assert not ask(voter, 3, 8)
    voter.pass_time(500)
    assert ask(voter, 3, 9)
    voter.receive(3, Kind.GOSSIP)
    assert ask(voter, 2, 10), "the sibling has given up"


def test_votes_for_different_shards_may_be_out_of_epoch_order_and_the_highest_is_saved() -> None:
    voter = members(4)
    fail_primary(voter)
    assert ask(voter, 2, 9)
    assert not ask(voter, 2, 7)
    assert voter.core.voter.reserve(7, voter.core.myself, voter.core.myself)
    voter.core.outbox.persist()
    (persist,) = of_type(voter.effects(), Persist)
    assert "lastVoteEpoch 9" in persist.render()


def test_candidate_with_different_slots_is_rejected_with_the_newer_records() -> None:
    voter = members(4)
    taker = record(5, version=2, slots=1, config_epoch=7)
    voter.core.merge(taker)
    fail_primary(voter)
    voter.effects()
    voter.receive(2, Kind.AUTH_REQUEST, 9, bytes.fromhex(P), 1, CLAIM, False, 0, epoch=9)
    (refusal,) = voter.sent(Kind.AUTH_NACK)
    assert (int(RumorKind.RECORD), taker.packed) in refusal.message.rumors
    assert ask(voter, 2, 10, claim=slots_digest(SLOTS & ~1))


def test_rejected_candidate_retries_with_the_updated_slots() -> None:
    bench = members(2)
    bench.core.merger.remove_node(bench.core.nodes[S])
    fail_primary(bench)
    (first, _) = bench.sent(Kind.AUTH_REQUEST)
    epoch = first.message.body[0]
    taker = record(5, version=2, slots=1, config_epoch=7)
    news = ((int(RumorKind.RECORD), taker.packed),)
    bench.receive(4, Kind.AUTH_NACK, epoch, 0, True, epoch=7, rumors=news)
    bench.pass_time(100)
    assert bench.core.stats.elections == 2
    elect(bench, 4, 5)
    assert bench.core.myself.record.slots == SLOTS & ~1
    assert bench.core.myself.config_epoch == 7 + EPOCH_STEP


def test_candidate_with_newer_records_updates_the_voter_and_asks_again() -> None:
    bench = members(2)
    bench.core.merger.remove_node(bench.core.nodes[S])
    fail_primary(bench)
    (first, _) = bench.sent(Kind.AUTH_REQUEST)
    bench.receive(4, Kind.AUTH_NACK, first.message.body[0], 0, True)
    (again,) = bench.sent(Kind.AUTH_REQUEST)
    assert again.message.body == first.message.body
    assert (int(RumorKind.RECORD), bench.core.nodes[P].record.packed) in again.message.rumors


def restarted(me: int, current_epoch: int) -> Bench:
    """Return node `me` of `members`, just restarted from its disk."""
    before = members(me)
    before.core.view.current_epoch = current_epoch
    saved = load(before.core.dump())
    mine = saved.records[saved.my_id]
    return Bench(mine, saved=saved)


def test_restarted_voter_votes_only_after_confirmation_and_above_known_epochs() -> None:
    voter = restarted(4, current_epoch=7)
    fail_primary(voter)
    voter.effects()
    voter.receive(2, Kind.AUTH_REQUEST, 10, bytes.fromhex(P), 1, CLAIM, False, 0, epoch=10)
    assert not of_type(voter.effects(), Send, Kind.AUTH_ACK)
    for number in (2, 3, 5):
        voter.hear_from(number)
    voter.effects()
    assert voter.core.health.confirmed
    assert not ask(voter, 2, 10 + 2 * EPOCH_STEP * len(voter.core.nodes))
    assert ask(voter, 2, 11 + 2 * EPOCH_STEP * len(voter.core.nodes))


def test_new_voter_skips_the_epochs_of_earlier_voters() -> None:
    """Otherwise former learners could elect a second winner for an epoch."""
    mine = record(4)
    others = [record(1, slots=SLOTS, config_epoch=1), record(2, primary_id=P, shard_id="1" * 40)]
    voter = Bench(mine, *others)
    fail_primary(voter)
    voter.core.change_self(flags=LEARNER)
    assert not voter.core.voter.can_vote()
    closed = voter.core.view.current_epoch = 9
    voter.core.change_self(flags=0)
    assert not ask(voter, 2, 7)
    assert not ask(voter, 2, closed)
    assert ask(voter, 2, closed + 1)


def test_candidate_retries_above_the_voters_epoch_floor() -> None:
    bench = members(2)
    bench.core.merger.remove_node(bench.core.nodes[S])
    fail_primary(bench)
    bench.effects()
    for number in (4, 5):
        bench.receive(number, Kind.AUTH_NACK, bench.core.current_epoch, 50, False)
    bench.pass_time(100)
    assert bench.core.current_epoch == 50 + EPOCH_STEP


def test_candidates_of_primaries_that_failed_together_take_different_epochs() -> None:
    epochs = []
    for mine, primary in ((3, P), (4, R)):
        shards = {
            1: record(1, slots=1, config_epoch=1),
            2: record(2, slots=2, config_epoch=2),
            3: record(3, primary_id=P, shard_id="1" * 40),
            4: record(4, primary_id=R, shard_id="2" * 40),
            5: record(5, slots=4, config_epoch=3),
        }
        bench = Bench(shards.pop(mine), *shards.values())
        for node_id in (P, R):
            bench.core.merger.mark_failed(bench.core.nodes[node_id], origin=False)
        bench.core.view.current_epoch = 20 + mine
        (*_, request) = bench.sent(Kind.AUTH_REQUEST)
        assert bench.core.myself.primary_id == primary
        epochs.append(request.message.body[0])
    assert epochs == [6, 7]


def test_priority_breaks_offset_ties_and_zero_is_never_a_candidate() -> None:
    for priority, runs_at_once in ((100, True), (200, False), (0, False)):
        bench = members(2)
        bench.core.change_self(priority=priority)
        bench.effects()
        fail_primary(bench)
        bench.receive(3, Kind.GOSSIP, offset=bench.replication.current_offset)
        assert bool(bench.sent(Kind.AUTH_REQUEST)) is runs_at_once
        bench.pass_time(500)
        assert bool(bench.core.stats.elections) is (priority > 0)


def elect(bench: Bench, *voters: int) -> None:
    for number in voters:
        bench.receive(number, Kind.AUTH_ACK, bench.core.current_epoch, False)


def test_only_replica_starts_at_once_and_wins_with_a_majority() -> None:
    bench = members(2)
    bench.core.merger.remove_node(bench.core.nodes[S])
    fail_primary(bench)
    effects = bench.effects()
    requests = of_type(effects, Send, Kind.AUTH_REQUEST)
    assert {send.address for send in requests} == {address(4), address(5)}
    assert isinstance(effects[0], Persist) and effects[0].durable
    elect(bench, 4)
    assert not of_type(bench.effects(), BecomePrimary), "two of four votes are no majority"
    elect(bench, 4)
    assert not of_type(bench.effects(), BecomePrimary), "a vote counts once"
    elect(bench, 5)
    assert of_type(bench.effects(), BecomePrimary) == [BecomePrimary(P)]
    assert bench.core.myself.config_epoch == bench.core.current_epoch == 3 + EPOCH_STEP
    assert bench.core.myself.owned == SLOTS


def test_learner_is_a_candidate_only_after_becoming_a_voter() -> None:
    bench = members(2)
    bench.core.merger.remove_node(bench.core.nodes[S])
    bench.core.change_self(flags=LEARNER)
    fail_primary(bench)
    assert not bench.sent(Kind.AUTH_REQUEST)
    bench.core.change_self(flags=0)
    bench.core.election.tick()
    assert bench.core.voter.voted_for(bench.core.current_epoch) == R


def test_votes_for_other_epochs_or_from_non_voters_do_not_count() -> None:
    bench = members(2)
    bench.core.merger.remove_node(bench.core.nodes[S])
    fail_primary(bench)
    bench.effects()
    for number in (4, 5):
        bench.receive(number, Kind.AUTH_ACK, bench.core.current_epoch - 1, False)
    assert not of_type(bench.effects(), BecomePrimary)


@pytest.mark.parametrize("flags", [CAN_LEAD | INTACT, CAN_LEAD], ids=["linked", "restarted"])
@pytest.mark.parametrize(("offset", "has_full_disk"), [(500, False), (100, True)])
def test_replica_with_a_worse_copy_waits_until_its_sibling_fails(
    offset: int, has_full_disk: bool, flags: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    bench = members(2)
    monkeypatch.setattr(bench.replication, "has_disk_error", lambda: has_full_disk)
    sibling = bench.core.nodes[S]
    fail_primary(bench)
    assert not bench.sent(Kind.AUTH_REQUEST)
    bench.receive(3, Kind.GOSSIP, offset=offset, flags=flags)
    bench.pass_time(1000)
    assert not bench.core.stats.elections
    bench.core.merger.mark_failed(sibling, origin=False)
    bench.pass_time(300)
    assert bench.core.stats.elections


def test_winner_stands_down_if_a_sibling_has_reported_more_data_meanwhile() -> None:
    bench = members(2)
    fail_primary(bench)
    bench.receive(3, Kind.GOSSIP)
    assert bench.sent(Kind.AUTH_REQUEST)
    bench.receive(3, Kind.GOSSIP, offset=500)
    elect(bench, 4, 5)
    assert not of_type(bench.effects(), BecomePrimary)


def test_restarted_primary_is_replaced_only_by_the_copy_that_it_has_nominated() -> None:
    bench = members(2)
    bench.core.merge(record(1, version=9, slots=SLOTS, config_epoch=1, flags=BEHIND))
    bench.receive(3, Kind.NOMINATE, 1, 1, 100)
    bench.receive(1, Kind.NOMINATE, 1, 1, 500)  # This replica has since lost data.
    bench.pass_time(500)
    assert not bench.core.stats.elections
    bench.receive(1, Kind.NOMINATE, 1, 1, 100)
    assert bench.sent(Kind.AUTH_REQUEST)


@pytest.mark.parametrize(("offset", "wins"), [(100, True), (101, False)])
def test_nominated_replica_yields_to_later_data_that_returns_during_the_vote(offset: int, wins: bool) -> None:
    bench = members(2)
    bench.core.merge(record(1, version=9, slots=SLOTS, config_epoch=1, flags=BEHIND))
    bench.receive(1, Kind.NOMINATE, 1, 1, 100)
    assert bench.sent(Kind.AUTH_REQUEST)
    bench.receive(3, Kind.GOSSIP, offset=offset)
    elect(bench, 4, 5)
    assert bool(of_type(bench.effects(), BecomePrimary)) is wins


def test_replica_with_more_data_starts_once_it_knows_its_siblings_offset() -> None:
    bench = members(2)
    fail_primary(bench)
    assert not bench.sent(Kind.AUTH_REQUEST)
    bench.receive(3, Kind.GOSSIP)
    assert bench.sent(Kind.AUTH_REQUEST)


def test_rejected_candidate_retries_soon_in_a_new_epoch() -> None:
    bench = members(2)
    bench.core.merger.remove_node(bench.core.nodes[S])
    fail_primary(bench)
    bench.effects()
    epoch = bench.core.current_epoch
    for number in (4, 5):
        bench.receive(number, Kind.AUTH_NACK, epoch, 0, False)
    bench.effects()
    bench.pass_time(100)
    assert bench.core.stats.elections == 2
    assert bench.core.current_epoch == epoch + EPOCH_STEP


def test_stale_or_disabled_replica_does_not_stand() -> None:
    for prepare in ("old", "inconsistent", "nofailover"):
        bench = members(2)
        bench.core.merger.remove_node(bench.core.nodes[S])
        if prepare == "old":
            bench.replication.age = 1e6
        elif prepare == "inconsistent":
            bench.replication.has_partial_transaction = lambda: True
        else:
            bench.core.config.replica_no_failover = True
        fail_primary(bench)
        bench.pass_time(1000)
        assert not bench.core.stats.elections


@pytest.mark.parametrize("is_shutting_down", [False, True])
def test_replica_stands_for_election_unless_it_is_shutting_down(is_shutting_down: bool) -> None:
    replica = members(2)
    replica.core.copies.is_shutting_down = is_shutting_down
    fail_primary(replica)
    replica.pass_time(1000)
    assert bool(replica.core.stats.elections) is not is_shutting_down


def test_replica_that_is_shutting_down_starts_no_manual_failover() -> None:
    replica = members(2)
    replica.core.copies.is_shutting_down = True
    with pytest.raises(admin.ClusterError, match="shutting down"):
        admin.failover(replica.core, "", replica.now_ms)
    replica.receive(1, Kind.MF_REQUEST, bytes.fromhex(P), 1)
    assert not replica.sent(Kind.MF_START)
    replica.core.copies.is_shutting_down = False
    replica.receive(1, Kind.MF_REQUEST, bytes.fromhex(P), 1)
    assert replica.sent(Kind.MF_START)


def test_replica_with_priority_zero_ignores_a_request_based_on_stale_gossip() -> None:
    replica = members(2)
    replica.core.change_self(priority=0)
    replica.receive(1, Kind.MF_REQUEST, bytes.fromhex(P), 1)
    assert not replica.sent(Kind.MF_START)


def test_a_manual_failover_pauses_the_primary_and_waits_for_its_offset() -> None:
    primary, replica = members(1), members(2)
    admin.failover(replica.core, "", replica.now_ms)
    (start,) = replica.sent(Kind.MF_START)
    primary.receive(2, Kind.MF_START, *start.message.body)
    effects = primary.effects()
    assert len(of_type(effects, PauseWrites)) == 1
    (offset,) = of_type(effects, Send, Kind.MF_OFFSET)
    replica.replication.current_offset = offset.message.body[1] - 1
    replica.receive(1, Kind.MF_OFFSET, *offset.message.body)
    assert len(replica.sent(Kind.AUTH_REQUEST)) == 4, "clients are waiting"
    elect(replica, 1, 4)
    assert not of_type(replica.effects(), BecomePrimary), "it has not seen all the writes yet"
    replica.replication.current_offset += 1
    replica.now_ms += 3
    replica.core.tick(replica.now_ms)
    assert of_type(replica.effects(), BecomePrimary)
    primary.core.merge(replica.core.myself.record)
    effects = primary.effects()
    assert of_type(effects, BecomeReplica) == [BecomeReplica(R, "10.0.0.2", 7000)]
    assert of_type(effects, ResumeWrites)


def test_manual_failover_needs_a_vote_that_the_primary_casts_during_its_pause() -> None:
    primary, replica = members(1), members(2)
    admin.failover(replica.core, "", replica.now_ms)
    primary.receive(2, Kind.MF_START, *replica.sent(Kind.MF_START)[0].message.body)
    replica.receive(1, Kind.MF_OFFSET, *primary.sent(Kind.MF_OFFSET)[0].message.body)
    request = replica.sent(Kind.AUTH_REQUEST)[0].message
    primary.pass_time(MANUAL_PAUSE_MS)
    primary.receive(2, Kind.AUTH_REQUEST, *request.body, epoch=request.epoch)
    assert primary.sent(Kind.AUTH_NACK)
    elect(replica, 3, 4, 5)
    assert not of_type(replica.effects(), BecomePrimary)


def test_votes_count_after_a_stall_once_the_candidate_is_confirmed() -> None:
    bench = members(2)
    bench.core.merger.remove_node(bench.core.nodes[S])
    fail_primary(bench)
    assert bench.sent(Kind.AUTH_REQUEST)
    bench.now_ms += 5000
    elect(bench, 4, 5)
    assert not of_type(bench.effects(), BecomePrimary)
    bench.hear_from(4)
    bench.hear_from(5)
    bench.pass_time(200)
    assert bench.core.myself.is_primary
    assert bench.core.stats.elections == 1


def test_manual_failover_throttles_writes_while_the_replica_lags() -> None:
    primary = members(1)
    primary.replication.current_offset = 10_000_000
    ends_ms = []
    for _ in range(6):
        primary.receive(2, Kind.MF_START, 77)
        effects = primary.effects()
        ends_ms += [pause.until_ms - primary.now_ms for pause in of_type(effects, PauseWrites)]
        assert not of_type(effects, Send, Kind.MF_OFFSET)
        primary.now_ms += THROTTLE_PAUSE_MS
    assert ends_ms == [THROTTLE_PAUSE_MS] * 3, "every other time"
    primary.receive(2, Kind.MF_START, 77, offset=10_000_000 - CATCH_UP_LAG_BYTES)
    effects = primary.effects()
    assert [pause.until_ms - primary.now_ms for pause in of_type(effects, PauseWrites)] == [MANUAL_PAUSE_MS]
    assert of_type(effects, Send, Kind.MF_OFFSET)


def test_manual_failover_pauses_writes_after_the_catch_up_timeout() -> None:
    primary = members(1)
    primary.replication.current_offset = 10_000_000
    primary.receive(2, Kind.MF_START, 77)
    assert not primary.sent(Kind.MF_OFFSET)
    primary.now_ms += CATCH_UP_MS
    primary.receive(2, Kind.MF_START, 77)
    assert not primary.sent(Kind.MF_OFFSET), "the jump of the clock was a stall, so its replies are held back"
    primary.core.confirm()
    primary.receive(2, Kind.MF_START, 77)
    assert primary.sent(Kind.MF_OFFSET)


def test_manual_failover_requires_the_replica_to_be_in_sync() -> None:
    replica = members(2)
    replica.replication.synced = False
    admin.failover(replica.core, "", replica.now_ms)
    (start,) = replica.sent(Kind.MF_START)
    replica.receive(1, Kind.MF_OFFSET, *start.message.body, 0, replica.core.nodes[P].config_epoch)
    replica.pass_time(100)
    assert not replica.core.stats.elections
    replica.replication.synced = True
    replica.pass_time(100)
    assert replica.core.stats.elections == 1


def test_replica_that_changes_shards_is_no_candidate_until_it_has_synced() -> None:
    replica = members(2)
    core = replica.core
    admin.replicate(core, V, has_keys=False, now_ms=replica.now_ms)
    assert core.copies.offset_of(core.myself) == 0
    admin.replicate(core, P, has_keys=False, now_ms=replica.now_ms)
    fail_primary(replica)
    assert not core.election.choice().winner
    replica.sync()
    assert core.election.choice().winner


def test_second_manual_failover_waits_for_the_first_pause_to_end() -> None:
    """Otherwise it could end the pause early, and the first replica would miss writes."""
    primary = members(1)
    primary.receive(2, Kind.MF_START, 77)
    assert of_type(primary.effects(), PauseWrites)
    primary.receive(3, Kind.MF_START, 88)
    assert primary.effects() == []
    primary.receive(2, Kind.MF_CANCEL, 77)
    assert of_type(primary.effects(), ResumeWrites)
    primary.receive(3, Kind.MF_START, 88)
    assert of_type(primary.effects(), PauseWrites)


def test_failed_manual_failover_resumes_writes() -> None:
    primary, replica = members(1), members(2)
    admin.failover(replica.core, "", replica.now_ms)
    (start,) = replica.sent(Kind.MF_START)
    primary.receive(2, Kind.MF_START, *start.message.body)
    primary.effects()
    replica.pass_time(6000)
    assert replica.core.stats.sent[Kind.MF_CANCEL] == 1
    primary.receive(2, Kind.MF_CANCEL, *start.message.body)
    assert of_type(primary.effects(), ResumeWrites)


@pytest.mark.parametrize("command", ["replicate", "reset"])
def test_replica_that_leaves_cancels_its_manual_failover(command: str) -> None:
    replica = members(2)
    admin.failover(replica.core, "", replica.now_ms)
    if command == "replicate":
        admin.replicate(replica.core, "4" * 40, has_keys=False, now_ms=replica.now_ms)
    else:
        admin.reset(replica.core, hard=False, has_keys=False, now_ms=replica.now_ms)
    assert replica.sent(Kind.MF_CANCEL)


def test_a_returning_primary_follows_its_successor() -> None:
    bench = members(1)
    bench.core.merge(record(2, version=9, slots=SLOTS, config_epoch=8, shard_id="1" * 40))
    assert of_type(bench.effects(), BecomeReplica) == [BecomeReplica(R, "10.0.0.2", 7000)]
    assert not bench.core.myself.record.slots


def test_the_other_replica_follows_the_elected_one() -> None:
    bench = members(3)
    bench.core.merge(record(2, version=9, slots=SLOTS, config_epoch=8, shard_id="1" * 40))
    assert bench.core.myself.primary_id == R


def test_smaller_id_resolves_an_epoch_collision() -> None:
    small, great = Bench(record(1, config_epoch=5)), Bench(record(2, config_epoch=5))
    small.core.merge(record(2, config_epoch=5))
    great.core.merge(record(1, config_epoch=5))
    assert (small.core.myself.config_epoch, great.core.myself.config_epoch) == (5, 5), "not before that got around"
    small.receive(2, Kind.GOSSIP, epoch=5)
    great.receive(1, Kind.GOSSIP, epoch=5)
    for _ in range(2):
        small.core.config_epoch.tick()
        great.core.config_epoch.tick()
        small.receive(2, Kind.AUTH_ACK, small.core.current_epoch, False)
    assert (small.core.myself.config_epoch, great.core.myself.config_epoch) == (6, 5)


def test_restarted_replica_reports_data_that_is_newer_than_its_nodes_conf() -> None:
    bench = Bench(record(2, primary_id=P), record(1, slots=SLOTS))
    bench.replication.epoch = 2
    bench.core.on_data_loaded(bench.now_ms, is_from_journal=True)
    message = bench.sent(Kind.GOSSIP)[0].message
    assert message.copy is not None and (message.epoch, message.copy.position(P)) == (2, (2, 2, 100))


def test_primary_saves_a_new_replica_at_once() -> None:
    primary = members(1)
    primary.effects()
    primary.core.merge(record(5, version=9, config_epoch=3, primary_id=P, shard_id=P))
    (saved,) = of_type(primary.effects(), Persist)
    assert saved.durable
    assert saved.render().count(f"slave {P}") == 3


def test_unanswered_manual_failover_becomes_automatic_when_the_primary_fails() -> None:
    replica = members(2)
    replica.core.election.start_manual(force=False)
    replica.effects()
    replica.core.merge(replica.core.my_primary().record, failed=True)
    effects = replica.effects()
    assert of_type(effects, Send, Kind.MF_CANCEL)
    assert not any(each.message.body[4] for each in of_type(effects, Send, Kind.AUTH_REQUEST))
