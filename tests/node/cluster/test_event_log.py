"""The bounds of a node's event log."""

from pyredis_cluster.node.cluster.event_log import EVENTS_MAX, TEXT_MAX, EventLog


def test_oldest_events_are_dropped_and_ids_keep_counting() -> None:
    log = EventLog()
    for _ in range(EVENTS_MAX + 5):
        log.add("notice", "x" * 2 * TEXT_MAX)
    assert [event.id for event in log.after(0)] == [*range(6, EVENTS_MAX + 6)]
    [last] = log.after(EVENTS_MAX + 4)
    assert len(last.text) == TEXT_MAX
    assert log.after(last.id) == []
