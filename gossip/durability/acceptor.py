"""The voter's side of the agreement on a shard's leader and in-sync set. `leadership` is the proposer."""

from ..model.member import ClusterNode
from ..model.messages import Kind, Message, Rumor, RumorKind
from ..model.sync_set import SyncSet
from ..model.view import ClusterView
from ..ownership.voting import Voter
from ..state.outbox import Outbox
from ..state.registry import Registry, set_rumor


class Acceptor:
    """Answers proposers, and keeps its promises in the registry."""

    def __init__(self, view: ClusterView, outbox: Outbox, registry: Registry, voter: Voter) -> None:
        self._view = view
        self._outbox = outbox
        self._registry = registry
        self._voter = voter
        self._myself = view.myself

    def _may_answer(self, proposer: ClusterNode, membership: int) -> bool:
        if proposer.failed or membership != self._registry.membership_digest():
            return False
        if self._registry.is_sync:
            return self._view.leads_shard(proposer)
        has_lost_slots = proposer.record.slots != 0 and not proposer.owned
        return not has_lost_slots and not self._voter.may_elect_successor(proposer)

    def promise(self, proposer: ClusterNode, shard_id: str, epoch: int, membership: int) -> bool:
        """Promise to support no other leader of the shard up to `epoch`, and return whether that was possible."""
        if proposer.record.shard_id != shard_id or not self._may_answer(proposer, membership):
            return False
        if epoch > max(self._registry.promised_epoch(shard_id), self._view.last_vote_epoch):
            self._registry.promises[shard_id] = epoch, proposer.boot
            proposer.reserved_epoch = max(proposer.reserved_epoch, epoch)
            self._outbox.persist(durable=self._registry.is_sync or proposer is self._myself)
        return self._registry.promises.get(shard_id) == (
            epoch,
            proposer.boot,
        ) and epoch == self._registry.promised_epoch(shard_id)

    def accept(self, proposer: ClusterNode, sync_set: SyncSet, membership: int) -> bool:
        """Save a proposed set unless a promise forbids that, and return whether it is now the known one."""
        if not self._may_answer(proposer, membership):
            return False
        if sync_set.epoch < self._registry.promised_epoch(sync_set.shard_id):
            return False
        self._registry.merge_set(sync_set)
        return self._registry.sets.get(sync_set.shard_id) == sync_set

    def on_prepare(self, sender: ClusterNode, message: Message) -> None:
        raw, epoch, membership = message.body
        shard_id = raw.hex()
        is_promised = self.promise(sender, shard_id, epoch, membership)
        body = (epoch, is_promised, max(self._registry.promised_epoch(shard_id), self._view.last_vote_epoch))
        self._outbox.send_to(sender, Kind.PROMISE, body, self._updates_for(sender, shard_id))

    def on_propose(self, sender: ClusterNode, message: Message) -> None:
        sync_set = self._registry.unpack(message.body[0])
        is_accepted = self.accept(sender, sync_set, message.body[1])
        body = (sync_set.epoch, sync_set.version, is_accepted, self._registry.promised_epoch(sync_set.shard_id))
        rumors = () if is_accepted else self._updates_for(sender, sync_set.shard_id)
        self._outbox.send_to(sender, Kind.SYNC_ACCEPTED, body, rumors)

    def _updates_for(self, proposer: ClusterNode, shard_id: str) -> tuple[Rumor, ...]:
        """Return the mode, the known set, and any FAIL mark that the proposer must refute."""
        rumors = [self._registry.mode_rumor()]
        if (known := self._registry.sets.get(shard_id)) is not None:
            rumors.append(set_rumor(known))
        if proposer.failed:
            rumors.append((int(RumorKind.FAIL), bytes.fromhex(proposer.id), proposer.record.version))
        return tuple(rumors)
