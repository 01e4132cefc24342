"""A file of a later release is refused by name, and stays as it is."""

import json
import shutil
import subprocess
from pathlib import Path

import pytest
from pyredis_cluster import EmbeddedServer
from pyredis_cluster.apply.spec import ClusterSpec
from pyredis_cluster.backup.create import read_manifest
from pyredis_cluster.backup.inspection import inspect_path
from pyredis_cluster.cli.reshard_state import load_request
from pyredis_cluster.embedded.settings import read_stored
from pyredis_cluster.errors import OperatorError
from pyredis_cluster.local.launcher import LaunchedCluster
from pyredis_cluster.local.scale_plan import ScalePlan
from pyredis_cluster.node.cluster.catalog.store import CatalogStore
from pyredis_cluster.node.config.config import ConfigFileError
from pyredis_cluster.node.persistence.rdb.writer import aux_fields, write_snapshot
from pyredis_cluster.node.storage.codecs.versions import DATA_VERSION_AUX

from tests.support.node import create_keyspace
from tests.support.processes import free_port

from .generate import RELEASES

REFUSAL = "has format version 99, but pyredis-cluster "
LATER_JSON = json.dumps({"version": 99, "format": 99})
READERS = {
    "cluster.json": lambda path: LaunchedCluster.load(path.parent),
    "scale.json": lambda path: ScalePlan.load(LaunchedCluster(path.parent, "127.0.0.1", [])),
    "reshard-1.json": load_request,
    "manifest.json": lambda path: read_manifest(path.parent),
    "settings.json": lambda path: read_stored(path.parents[1]),
}


def read_files(directory: Path) -> dict[Path, bytes]:
    paths = (path for path in directory.rglob("*") if path.is_file() and path.suffix not in (".lock", ".log"))
    return {path: path.read_bytes() for path in paths}


def write_later_snapshot(path: Path) -> None:
    aux = aux_fields(now_ms=0, used_memory_bytes=0)
    assert DATA_VERSION_AUX in aux
    path.write_bytes(b"".join(write_snapshot(create_keyspace(1), aux=aux | {DATA_VERSION_AUX: b"99"})))


@pytest.mark.parametrize("name", READERS)
def test_later_json_file_is_refused(name: str, tmp_path: Path) -> None:
    path = tmp_path / "embedded" / name
    path.parent.mkdir()
    path.write_text(LATER_JSON)
    with pytest.raises(OperatorError, match=f"{name} {REFUSAL}.*that wrote it$"):
        READERS[name](path)
    assert read_files(tmp_path) == {path: LATER_JSON.encode()}


def test_later_desired_state_is_not_taken_for_a_missing_one() -> None:
    with pytest.raises(OperatorError, match=f"cluster-spec {REFUSAL}"):
        ClusterSpec.find_stored({"cluster-name": "new", "cluster-spec": LATER_JSON})


def test_later_catalog_is_not_taken_for_a_damaged_one(tmp_path: Path) -> None:
    (tmp_path / "nodes.conf.catalog").write_bytes(b"CATALOG99 anything\n")
    with pytest.raises(ConfigFileError, match=f"nodes.conf.catalog {REFUSAL}.*that wrote it$"):
        CatalogStore(str(tmp_path / "nodes.conf"))
    with pytest.raises(OperatorError, match=REFUSAL):
        [*inspect_path(tmp_path)]


@pytest.mark.exhaustive
@pytest.mark.system
@pytest.mark.parametrize("name", ["dump.rdb", "appendonly.aof.1.base.rdb", "appendonly.aof.1.incr.aof"])
def test_node_does_not_start_on_a_later_data_file(name: str, tmp_path: Path) -> None:
    path = tmp_path / name
    if name != "dump.rdb":
        path = shutil.copytree(RELEASES / "0.4.0/embedded/appendonlydir", tmp_path / "appendonlydir") / name
    if path.suffix == ".rdb":
        write_later_snapshot(path)
    else:
        path.write_bytes(path.read_bytes() + b"#PYREDIS-FORMAT:99\r\nwhat only a later release can read")
    before = read_files(tmp_path)
    options = "--bind", "127.0.0.1", "--port", str(free_port()), "--appendonly", "yes", "--dir", tmp_path
    result = subprocess.run(["pyredis-node", *options], capture_output=True, text=True, timeout=60, check=False)
    assert result.returncode == 1
    assert any(name in line and REFUSAL in line for line in result.stdout.splitlines()), result.stdout
    with pytest.raises(OperatorError, match="cannot inspect"):  # So it offers no repair.
        [*inspect_path(tmp_path)]
    assert read_files(tmp_path) == before


@pytest.mark.system
def test_later_embedded_store_is_not_opened(tmp_path: Path) -> None:
    directory = shutil.copytree(RELEASES / "0.4.0/embedded", tmp_path / "store")
    (directory / "embedded/settings.json").write_text(LATER_JSON)
    before = read_files(directory)
    with pytest.raises(OperatorError, match=REFUSAL):
        EmbeddedServer(directory)
    assert read_files(directory) == before
