"""What the simulated disk keeps in a power cut, which decides what the seeds can find."""

from random import Random

from tests.simulator.nodes.machine.disk import Directory, File

PAGE_BYTES = 4


def cut_power_after_append(seed: int) -> bytes:
    file = File(0)
    file.data += b"synced"
    file.prepare_sync()()
    file.data += b"1122223333"
    file.lose_power(Random(seed), PAGE_BYTES)
    return bytes(file.data)


def test_any_unsynced_page_may_be_lost_but_no_synced_byte() -> None:
    outcomes = {*map(cut_power_after_append, range(500))}
    assert all(each.startswith(b"synced") for each in outcomes)
    tails = {each.removeprefix(b"synced").replace(b"\0", b"_") for each in outcomes}
    assert {b"", b"__22223333", b"11____3333", b"1122223333"} <= tails


def cut_power_after_changes(seed: int) -> str:
    directory, file = Directory(), File(0)
    directory.change({"old": file})
    directory.prepare_sync()()
    directory.change({"created": File(0)})
    directory.change({"old": None, "renamed": file})
    directory.lose_power(Random(seed), PAGE_BYTES)
    return " ".join(sorted(directory.entries))


def test_directory_changes_are_lost_independently_and_a_rename_is_atomic() -> None:
    assert {*map(cut_power_after_changes, range(100))} == {"old", "created old", "renamed", "created renamed"}
