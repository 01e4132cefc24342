"""`create` reports what the Persistence table of docs/guides/consistency.md promises."""

import pytest
from pyredis_cluster.admin.survival import predict_losses

DEFAULTS = {
    "save": "3600 1",
    "appendonly": "no",
    "appendfsync": "everysec",
    "no-appendfsync-on-rewrite": "no",
    "shutdown-on-sigterm": "default",
}


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({"save": ""}, "ALL ALL ALL"),
        ({"save": "", "shutdown-on-sigterm": "save failover"}, "NONE ALL ALL"),
        ({"appendfsync": "always"}, "NONE SINCE_SNAPSHOT SINCE_SNAPSHOT"),
        ({"shutdown-on-sigterm": "nosave"}, "SINCE_SNAPSHOT SINCE_SNAPSHOT SINCE_SNAPSHOT"),
        ({"appendonly": "yes", "appendfsync": "no"}, "NONE NONE PAGE_CACHE"),
        ({"appendonly": "yes"}, "NONE BEHIND_FSYNC SINCE_FSYNC"),
        ({"appendonly": "yes", "appendfsync": "always"}, "NONE NONE NONE"),
        ({"appendonly": "yes", "appendfsync": "always", "no-appendfsync-on-rewrite": "yes"}, "NONE NONE PAGE_CACHE"),
    ],
)
def test_losses_after_a_stop_a_crash_and_a_power_cut(settings: dict[str, str], expected: str) -> None:
    assert [loss.name for loss in predict_losses(DEFAULTS | settings)] == expected.split()
