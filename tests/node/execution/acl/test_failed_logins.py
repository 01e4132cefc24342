"""Login throttling after failed attempts."""

from __future__ import annotations

from pyredis_cluster.node.execution.acl.failed_logins import (
    DELAY_MAX_MS,
    DELAY_MS,
    FREE_FAILURES,
    RECORD_TTL_MS,
    RECORDS_MAX,
    FailedLogins,
)

PLACE = b"10.0.0.1", b"default"


def test_delay_starts_after_ten_failures_and_grows() -> None:
    logins = FailedLogins()
    delays = []
    for _ in range(FREE_FAILURES + 20):
        delays.append(logins.delay_ms(PLACE, 0))
        logins.record_failure(PLACE, 0)
    assert delays[: FREE_FAILURES + 2] == [0] * FREE_FAILURES + [DELAY_MS, 2 * DELAY_MS]
    assert delays[-1] == DELAY_MAX_MS
    assert logins.delay_ms((b"10.0.0.2", b"default"), 0) == 0
    assert logins.delay_ms(PLACE, RECORD_TTL_MS + 1) == 0
    logins.record_success(PLACE)
    assert logins.delay_ms(PLACE, 0) == 0


def test_number_of_tracked_addresses_is_bounded() -> None:
    logins = FailedLogins()
    for number in range(RECORDS_MAX + 5):
        logins.record_failure((b"%d" % number, b""), 0)
    assert len(logins._failures) == RECORDS_MAX
