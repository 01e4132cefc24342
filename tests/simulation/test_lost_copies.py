"""The oracle's check of a copy that a full sync replaces."""

from tests.simulator.nodes.truth.disks import is_copy_lost
from tests.simulator.nodes.truth.history import ROOT, Version


def write_after(parent: Version) -> Version:
    return Version(ROOT.content, parent, depth=parent.depth + 1, is_write=True, is_acknowledged=True)


def test_dropped_tail_may_begin_with_the_same_change_as_the_new_history() -> None:
    elected = write_after(ROOT)
    on_old, on_new = write_after(elected), write_after(elected)
    before = [write_after(on_old)]
    assert not is_copy_lost(before, [on_old, on_new], kept=[on_new], elected=[elected])
    assert is_copy_lost(before, [on_old, on_new], kept=[on_new], elected=[])
    assert is_copy_lost(before, [on_old], kept=[on_new], elected=[elected])
