"""Backups in S3, against SeaweedFS."""

import json
import os
import subprocess
import sys
import tracemalloc
from collections.abc import Iterator
from itertools import count, repeat
from pathlib import Path
from random import Random
from typing import Any

import pytest
from pyredis_cluster.backup import s3
from pyredis_cluster.backup.create import list_backups, read_manifest
from pyredis_cluster.backup.retention import delete_old
from pyredis_cluster.backup.s3 import S3Error, S3Path
from pyredis_cluster.client.sync.client import ClusterClient
from pyredis_cluster.testing import LocalCluster

from tests.cluster.importer.support import command, contents, fill, ports_of
from tests.support.processes import free_port, wait_until
from tests.support.requirements import require

pytestmark = pytest.mark.requires("seaweedfs")

IDENTITY = {"name": "test", "credentials": [{"accessKey": "key", "secretKey": "secret"}], "actions": ["Admin"]}
PART_MIN_BYTES = 5 << 20


@pytest.fixture(scope="module")
def bucket(tmp_path_factory: pytest.TempPathFactory, starts_processes: None) -> Iterator[S3Path]:
    home = tmp_path_factory.mktemp("s3")
    (home / "s3.json").write_text(json.dumps({"identities": [IDENTITY]}))
    ports = {
        f"{part}.{kind}": free_port() for part in ("master", "volume", "filer", "s3") for kind in ("port", "port.grpc")
    }
    arguments = [
        *(require("seaweedfs"), "-logtostderr", "server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1"),
        *("-master.telemetry=false", "-master.peers=none", "-volume.max=32", "-volume.minFreeSpace=0"),
        *("-s3", "-s3.config=s3.json", "-s3.port.iceberg=0", "-s3.localSocket=s3.sock", "-filer.localSocket=f.sock"),
        *(f"-{name}={port}" for name, port in ports.items()),
    ]
    environment = {
        "AWS_ENDPOINT_URL": f"http://127.0.0.1:{ports['s3.port']}",
        "AWS_ACCESS_KEY_ID": "key",
        "AWS_SECRET_ACCESS_KEY": "secret",
        "AWS_MAX_ATTEMPTS": "1",
        "no_proxy": "127.0.0.1",
    }

    def is_writable() -> bool:
        assert server.poll() is None, (home / "log").read_text()
        try:
            (root / "probe").write_bytes(b"An administrator's first write creates the bucket.")
        except S3Error:
            return False
        return True

    with (
        pytest.MonkeyPatch.context() as patch,
        open(home / "log", "wb") as log,
        subprocess.Popen(arguments, cwd=home, stdout=log, stderr=log) as server,
    ):
        try:
            for name in [name for name in os.environ if name.startswith("AWS_")]:
                patch.delenv(name)
            for name, value in environment.items():
                patch.setenv(name, value)
            root = S3Path.from_url("s3://backups")
            wait_until(is_writable, "SeaweedFS starts", 60)
            # Like S3 itself, SeaweedFS answers some requests with a transient error, which the client must retry.
            patch.delenv("AWS_MAX_ATTEMPTS")
            yield S3Path.from_url("s3://backups")
        finally:
            server.kill()
            for name, port in ports.items():  # No option moves these sockets.
                Path(f"/tmp/seaweedfs-{name.partition('.')[0]}-grpc-{port}.sock").unlink(missing_ok=True)


@pytest.fixture(scope="module")
def cluster(starts_processes: None) -> Iterator[LocalCluster]:
    with LocalCluster(2, 0) as cluster:
        yield cluster


def fail_requests(patch: pytest.MonkeyPatch, first: int, last: float, *, take_effect: bool = False) -> None:
    """Fail the requests for objects that have these numbers. With `take_effect`, the first one still arrives."""
    request, numbers = S3Path.request, count()

    def fail(path: S3Path, operation: str, **arguments: object) -> Any:
        if not first <= (number := next(numbers)) <= last:
            return request(path, operation, **arguments)
        if take_effect and number == first:
            request(path, operation, **arguments)
        raise S3Error("the connection was lost")

    patch.setattr(S3Path, "request", fail)


def test_newest_backup_is_restored_unless_it_is_damaged(bucket: S3Path, cluster: LocalCluster) -> None:
    root = bucket / "round trip"
    command("backup", cluster, root / "b")
    with ClusterClient("127.0.0.1", cluster.nodes[0].port) as client:
        fill(client, 200)
        client.set("large", Random(0).randbytes(s3.PART_BYTES + 1))
    wanted = contents(*ports_of(cluster))
    command("backup", cluster, root / "a")
    assert "is not empty" in command("backup", cluster, root / "a", exit_code=1)
    cluster.reset()
    command("restore", cluster, f"{root}/")
    assert contents(*ports_of(cluster)) == wanted

    cluster.reset()
    (root / "a" / read_manifest(root / "a").shards[1].file).write_bytes(b"other")
    assert "is damaged" in command("restore", cluster, root, exit_code=1)
    assert not contents(*ports_of(cluster))


def test_backup_that_ends_at_any_request_does_not_count(bucket: S3Path, cluster: LocalCluster) -> None:
    root, requests = bucket / "interrupted", 7
    for first in range(requests):
        with pytest.MonkeyPatch.context() as patch:
            fail_requests(patch, first, float("inf"))
            command("backup", cluster, root / f"{first}Z", exit_code=1)
    assert "contains no backup" in command("restore", cluster, root, exit_code=1)
    assert "contains no backup" in command("restore", cluster, root / "6Z", exit_code=1)
    with pytest.MonkeyPatch.context() as patch:
        fail_requests(patch, requests - 1, requests - 1, take_effect=True)
        command("backup", cluster, root / "5Z", exit_code=1)
    delete_old(root, 1)
    assert f"restored from {root}/5Z" in command("restore", cluster, root)


def test_failed_backup_removes_its_objects(
    bucket: S3Path, cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    fail_requests(monkeypatch, 5, 5)
    command("backup", cluster, bucket / "failed/a", exit_code=1)
    assert not [*(bucket / "failed/a").iterdir()]
    assert not bucket.client.list_multipart_uploads(Bucket=bucket.bucket, Prefix="failed").get("Uploads")


def test_failed_request_never_costs_the_newest_backup(bucket: S3Path, cluster: LocalCluster) -> None:
    old, new = bucket / "kept/2Z", bucket / "kept/1Z"
    for backup in (old, new):
        command("backup", cluster, backup)
    for number in range(6):
        with pytest.MonkeyPatch.context() as patch, pytest.raises(S3Error):
            fail_requests(patch, number, number)
            delete_old(new.parent, 1)
    assert list_backups(new.parent) == [new]
    command("backup", cluster, old)
    delete_old(new.parent, 1)
    assert not [*new.iterdir()]


def test_memory_does_not_grow_with_an_object(bucket: S3Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(s3, "PART_BYTES", PART_MIN_BYTES)
    path, chunk = bucket / "large", Random(0).randbytes(1_000_000)
    tracemalloc.start()
    try:
        path.upload(repeat(chunk, 100))
        with path.open("rb") as file:
            assert all(file.read(len(chunk)) == chunk for _ in range(100))
            assert tracemalloc.get_traced_memory()[1] < 50 * len(chunk)
            path.write_bytes(b"another version")
            with pytest.raises(S3Error, match="Precondition"):
                file.seek(0)
                file.read(1)
    finally:
        tracemalloc.stop()


def test_errors_name_their_cause(bucket: S3Path, cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    assert "NoSuchBucket" in command("restore", cluster, "s3://missing/a", exit_code=1)
    assert "expected a directory or an s3" in command("backup", cluster, "gs://backups/a", exit_code=2)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong")
    assert "SignatureDoesNotMatch" in command("backup", cluster, bucket / "a", exit_code=1)
    monkeypatch.setitem(sys.modules, "boto3", None)
    assert "pyredis-cluster[s3]" in command("backup", cluster, bucket / "a", exit_code=1)


def test_catalog_is_restored_on_request(bucket: S3Path, cluster: LocalCluster) -> None:
    cluster.nodes[0].call("CATALOG", "SET", "hz", 20)
    command("backup", cluster, bucket / "catalog/a")
    cluster.reset()
    command("restore", cluster, bucket / "catalog/a", "--settings")
    assert cluster.nodes[1].call("CONFIG", "GET", "hz")[1] == b"20"
    cluster.reset()
