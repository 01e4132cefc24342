"""Servers and tools pick up renewed certificates, and survive every step of the renewal."""

import shutil
import ssl
import time
from collections.abc import Callable
from contextlib import suppress
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from pyredis_cluster.admin.connections import Access, AdminConnection, TlsFiles
from pyredis_cluster.admin.plan import Address
from pyredis_cluster.local.certificates import Authority
from pyredis_cluster.node.networking import tls

from tests.support.processes import free_port, wait_until

FILES = {"tls_ca_cert_file": "ca.crt", "tls_cert_file": "node.crt", "tls_key_file": "node.key"}
EXPIRY = "tls_server_cert_expires_in_seconds"
OLD_DAYS, NEW_DAYS = 30, 90


class Volume:
    """The layout of a Kubernetes Secret. `old` and `new` have different CAs, and `old` is mounted."""

    def __init__(self, root: Path) -> None:
        self.root = root
        for name, days in (("old", OLD_DAYS), ("new", NEW_DAYS)):
            (root / name).mkdir()
            Authority(root / name).issue("node", valid=timedelta(days=days))
        (root / "..data").symlink_to(shutil.copytree(root / "old", root / "mounted"))
        for name in FILES.values():
            (root / name).symlink_to(f"..data/{name}")
        self.directives = {key: str(root / name) for key, name in FILES.items()} | {"tls_port": str(free_port())}

    def access(self, directory: str = ".") -> Access:
        return Access(timeout_ms=60_000, tls=TlsFiles(*(str(self.root / directory / name) for name in FILES.values())))

    def swap_symlink(self) -> None:
        (self.root / "..next").symlink_to("new")
        (self.root / "..next").replace(self.root / "..data")

    def overwrite(self) -> None:
        for name in FILES.values():
            shutil.copy2(self.root / "new" / name, self.root / name)

    def rename(self) -> None:
        for name in FILES.values():
            shutil.copy(self.root / "new" / name, self.root / "temporary").replace(self.root / name)


@pytest.fixture
def volume(tmp_path_factory: pytest.TempPathFactory) -> Volume:
    return Volume(tmp_path_factory.mktemp("volume"))


def pass_seconds(node: Any, seconds: int = 5) -> None:
    for _ in range(seconds):
        node.server.clock.monotonic_ms += 1000
        node.server.tls.cron()


def days_left(info: bytes) -> int:
    return round(int(info.decode().partition(f"# TLS\r\n{EXPIRY}:")[2].split()[0]) / 86400)


def shake_hands(client: Any, server: ssl.SSLContext) -> None:
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    sides = client.wrap_bio(down, up), server.wrap_bio(up, down, server_side=True)
    for side in sides * 3:
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    assert all(side.getpeercert() for side in sides)


def check_loaded(node: Any, volume: Volume, name: str, days: int) -> None:
    for client in (volume.access(name).context, volume.access().context, node.server.tls.connecting):
        shake_hands(client, node.server.tls.accepting)
    node.server.clock.unix_ms = int(time.time() * 1000)
    assert days_left(node.ask("INFO")) == days


@pytest.mark.parametrize("renew", [Volume.swap_symlink, Volume.overwrite, Volume.rename])
def test_renewed_files_are_loaded_once(make_node: Any, volume: Volume, renew: Callable[[Volume], None]) -> None:
    node = make_node(**volume.directives)
    check_loaded(node, volume, "old", OLD_DAYS)
    renew(volume)
    pass_seconds(node)
    check_loaded(node, volume, "new", NEW_DAYS)
    with pytest.raises(ssl.SSLError):
        shake_hands(volume.access("old").context, node.server.tls.accepting)
    contexts = node.server.tls.accepting, volume.access().context
    pass_seconds(node)
    assert contexts == (node.server.tls.accepting, volume.access().context)


@pytest.mark.parametrize(
    ("name", "size"),
    [*((name, size) for name in FILES.values() for size in (None, 0, 100)), ("node.crt", 10_000), ("node.key", 10_000)],
)
def test_missing_partial_or_mismatched_file_keeps_the_old_context(
    make_node: Any, volume: Volume, caplog: pytest.LogCaptureFixture, name: str, size: int | None
) -> None:
    node = make_node(**volume.directives)
    check_loaded(node, volume, "old", OLD_DAYS)
    (volume.root / name).unlink()
    if size is not None:
        (volume.root / name).write_bytes((volume.root / "new" / name).read_bytes()[:size])
    pass_seconds(node)
    check_loaded(node, volume, "old", OLD_DAYS)
    assert caplog.text.count("Cannot load the changed TLS files") == 1
    volume.overwrite()
    pass_seconds(node)
    check_loaded(node, volume, "new", NEW_DAYS)


def test_expired_certificate_does_not_replace_a_valid_one(make_node: Any, volume: Volume) -> None:
    volume.swap_symlink()
    node = make_node(**volume.directives)
    before = node.server.tls.accepting
    node.server.clock.unix_ms = int(time.time() + (OLD_DAYS + 1) * 86400) * 1000
    shutil.copytree(volume.root / "old", volume.root / "new", dirs_exist_ok=True)
    pass_seconds(node)
    assert node.server.tls.accepting is before


def test_growing_ca_directory_is_loaded_once_it_has_settled(make_node: Any, volume: Volume) -> None:
    node = make_node(**volume.directives, tls_ca_cert_dir=str(volume.root))
    before = node.server.tls.accepting
    for number in range(5):
        shutil.copy(volume.root / "new/ca.crt", volume.root / f"0123abcd.{number}")
        pass_seconds(node, 1)
    assert node.server.tls.accepting is before
    pass_seconds(node)
    assert node.server.tls.accepting is not before


def test_no_file_is_checked_without_tls_or_with_an_interval_of_zero(
    make_node: Any, volume: Volume, monkeypatch: pytest.MonkeyPatch
) -> None:
    nodes = make_node(), make_node(**volume.directives, tls_auto_reload_interval="0")
    monkeypatch.setattr(tls, "read_file_versions", lambda paths: pytest.fail("the files were checked"))
    for node in nodes:
        pass_seconds(node)


@pytest.mark.parametrize("kind", ["node", "sentinel"])
def test_running_server_reloads_and_keeps_its_connections(processes: Any, volume: Volume, kind: str) -> None:
    if kind == "node":
        processes.node(**volume.directives)
    else:
        processes.sentinel("".join(f"{name.replace('_', '-')} {value}\n" for name, value in volume.directives.items()))
    address = Address("127.0.0.1", int(volume.directives["tls_port"]))
    with AdminConnection(address, volume.access("old")) as before:
        assert days_left(before.call("INFO", "tls")) == OLD_DAYS
        volume.swap_symlink()
        wait_until(lambda: days_left(before.call("INFO", "tls")) == NEW_DAYS, "the certificate is reloaded")
    with AdminConnection(address, volume.access("new")) as after:
        assert after.call("PING") == b"PONG"
