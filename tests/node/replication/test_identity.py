"""Which PSYNC requests match a node's replication IDs."""

from pyredis_cluster.node.replication.identity import ID_LENGTH, NO_ID, Identity


def test_new_identity_matches_only_its_own_id() -> None:
    identity = Identity()
    assert len(identity.replid) == ID_LENGTH
    assert identity.shares_history(identity.replid, 1 << 60)
    assert not identity.shares_history("f" * ID_LENGTH, 1)
    assert (identity.replid2, identity.second_offset) == (NO_ID, -1)


def test_promoted_replica_matches_the_old_id_up_to_the_promotion() -> None:
    identity = Identity()
    old = identity.replid
    identity.shift(1000)
    assert identity.replid != old
    assert identity.shares_history(old, 1001)
    assert not identity.shares_history(old, 1002)
    assert identity.shares_history(identity.replid, 5000)


def test_a_second_promotion_forgets_the_first_history() -> None:
    identity = Identity()
    first = identity.replid
    identity.shift(10)
    identity.shift(20)
    assert not identity.shares_history(first, 1)


def test_adopting_a_new_id_keeps_the_old_one() -> None:
    identity = Identity()
    old = identity.replid
    assert not identity.adopt(old, 5)
    assert identity.adopt("e" * ID_LENGTH, 7)
    assert identity.shares_history(old, 8)
    assert not identity.shares_history(old, 9)


def test_empty_id_never_matches() -> None:
    identity = Identity()
    assert not identity.shares_history(NO_ID, 0)
    identity.shift(3)
    identity.renew()
    assert not identity.shares_history(identity.replid2, 0)
