"""The write throttle, against a model of a source and a target that can each run 100 MB of writes per second."""

import pytest
from pyredis_cluster.node.cluster.migration.outgoing import TAIL_MAX_BYTES
from pyredis_cluster.node.cluster.migration.pacing import THROTTLE_PERIOD_MS, WriteThrottle

CAPACITY_BYTES_PER_MS = 100_000


@pytest.mark.parametrize(("load", "snapshot_ms", "served_min"), [(0.7, 1000, 0.99), (1, 1000, 0.75), (1, 6000, 0.6)])
def test_target_catches_up_without_needless_pauses(load: float, snapshot_ms: int, served_min: float) -> None:
    throttle, written_bytes, behind_bytes, now_ms = WriteThrottle(), 0, 0, 0
    while behind_bytes > 0 or not now_ms:
        is_streaming = now_ms >= snapshot_ms
        fill = behind_bytes / TAIL_MAX_BYTES
        assert fill < 1
        assert now_ms < 30_000
        pause_ms = throttle.next_pause_ms(now_ms, written_bytes, behind_bytes * is_streaming, fill)
        size_bytes = int(load * CAPACITY_BYTES_PER_MS * (THROTTLE_PERIOD_MS - pause_ms))
        written_bytes += size_bytes
        behind_bytes += size_bytes - is_streaming * CAPACITY_BYTES_PER_MS * THROTTLE_PERIOD_MS
        now_ms += THROTTLE_PERIOD_MS
    assert written_bytes >= served_min * load * CAPACITY_BYTES_PER_MS * now_ms
