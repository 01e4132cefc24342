"""Per-second rates of counters, and memory size helpers."""

from pyredis_cluster.node.execution.observability.sampler import SAMPLES, Rate
from pyredis_cluster.node.host.memory import human_bytes
from pyredis_cluster.node.host.system import HOST


def test_a_steady_counter_has_a_steady_rate() -> None:
    rate = Rate()
    for step in range(SAMPLES + 1):
        rate.sample(1000 + step * 100, step * 7)
    assert rate.per_second() == 70


def test_rate_of_an_idle_counter_falls_to_zero() -> None:
    rate = Rate()
    for step in range(2 * SAMPLES + 2):
        rate.sample(1000 + step * 100, min(step, SAMPLES) * 7)
    assert rate.per_second() == 0


def test_counter_reset_does_not_give_a_negative_rate() -> None:
    rate = Rate()
    rate.sample(1000, 1000)
    rate.sample(1100, 5)
    assert rate.per_second() == 0


def test_human_bytes_formats_sizes() -> None:
    assert [human_bytes(size) for size in (0, 1023, 1536, 5 << 20, 3 << 30)] == [
        "0B",
        "1023B",
        "1.50K",
        "5.00M",
        "3.00G",
    ]


def test_used_memory_does_not_exceed_resident_memory() -> None:
    assert 0 < HOST.private_bytes() <= HOST.resident_bytes()
