"""Add the files of a release to `releases/`: `python -m tests.stored.generate REVISION NAME`.

The revision is installed into a temporary environment. It writes the files by itself, as far as it has the features.
"""

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import redis

from tests.support.processes import wait_until

from . import samples
from .samples import FIRST_PORT, PASSWORD, SETTING, TAGS, USER, connect

RELEASES = Path(__file__).with_name("releases")
WORK = Path("/tmp/pyredis")
"""Some files record their own path, which should say nothing about this machine."""
LEFT_OUT = shutil.ignore_patterns("*.log", "*.lock", "*.pid", ".gitignore")
GATEWAY_PORT = FIRST_PORT + 500
OPEN_EMBEDDED = f"""
import sys, pyredis_cluster
with pyredis_cluster.EmbeddedServer("embedded", dict([{SETTING}])) as server:
    print(server.socket_path, flush=True)
    sys.stdin.read()
"""


class Release:
    """Runs the programs of an installed release."""

    def __init__(self, venv: Path) -> None:
        self._bin = venv.absolute() / "bin"
        self._options = {"cwd": WORK, "text": True, "stdout": subprocess.PIPE}
        self._options["env"] = {"HOME": str(WORK), "PATH": os.defpath, "PYREDIS_CLUSTER_PASSWORD": PASSWORD}

    def run(self, *args: object, text: str = "") -> str:
        command = [self._bin / "pyredis-cluster", *map(str, args)]
        return subprocess.run(command, input=text, check=True, **self._options).stdout

    def start_python(self, code: str) -> subprocess.Popen[str]:
        return subprocess.Popen([self._bin / "python", "-c", code], stdin=subprocess.PIPE, **self._options)

    @contextmanager
    def create(self, name: str, *options: object) -> Iterator[None]:
        settings = f"requirepass={PASSWORD}", "appendonly=yes", "enable-debug-command=local"
        self.run("create", "--dir", name, "--port", FIRST_PORT, *options, *(f"--set={each}" for each in settings))
        try:
            yield
        finally:
            self.run("stop", "--dir", name)


def find_owner(tag: str) -> tuple[int, int, str]:
    """Return a tag's slot, and the port and ID of its primary."""
    with connect(FIRST_PORT) as call:
        slot = call(f"CLUSTER KEYSLOT {tag}")
        [(_, port, node_id, *_)] = (row[2] for row in call("CLUSTER SLOTS") if row[0] <= slot <= row[1])
    return slot, port, node_id


def move(tag: str, *, to: str) -> None:
    (slot, source, _), (_, target, target_id) = find_owner(tag), find_owner(to)
    assert source != target
    with connect(source) as call:
        call(f"CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {target_id}")
        wait_until(lambda: find_owner(tag)[1] == target and not call(f"CLUSTER COUNTKEYSINSLOT {slot}"), "it has moved")


def rewrite_aof(port: int) -> None:
    with connect(port) as call:
        call("BGREWRITEAOF")
        done = "aof_rewrite_in_progress:0", "aof_rewrite_scheduled:0"
        wait_until(lambda: all(map(call("INFO persistence").__contains__, done)), "the AOF is rewritten")


def write_cluster(release: Release) -> list[str]:
    mode = ("--durability", "async") if "--durability" in release.run("create", "--help") else ()
    with release.create("cluster", "--nodes", 4, "--replicas", 1, *mode), connect(GATEWAY_PORT) as call:
        release.run("acl", "apply", "--dir", "cluster", "-", text=USER)
        if "\n  config " in release.run("--help"):
            release.run("config", "set", "--dir", "cluster", *SETTING)
        else:
            for port in range(FIRST_PORT, FIRST_PORT + 4):
                with connect(port) as node:
                    node(f"CONFIG SET {' '.join(SETTING)}")
                    node("CONFIG REWRITE")
        names = samples.write_all(call)
        move("migrated", to="journal")
        assert find_owner("base")[1] != find_owner("journal")[1]
        rewrite_aof(find_owner("base")[1])
        samples.check(call, names)
        release.run("backup", "backup", "--dir", "cluster")
    return names


def write_sync_cluster(release: Release) -> list[str]:
    with release.create("sync", "--nodes", 3, "--replicas", 2, "--durability", "sync"), connect(FIRST_PORT) as call:
        return samples.write(call, TAGS[0], ["string"])


def write_sentinel_group(release: Release) -> list[str]:
    """The group has had a failover, so only the stored state can name its primary."""
    with release.create("sentinel", "--sentinel"):
        with connect(FIRST_PORT) as call:
            names = samples.write(call, TAGS[0], ["string"])
            call("WAIT 2 0")
        release.run("failover", "--dir", "sentinel", FIRST_PORT)
        wait_until(is_following, "the old primary follows the new one")
    return names


def is_following() -> bool:
    with suppress(redis.ConnectionError), connect(FIRST_PORT) as call:  # Sentinel disconnects its clients.
        return call("ROLE")[::3] == ["slave", "connected"]
    return False


def write_embedded_store(release: Release) -> list[str]:
    with release.start_python(OPEN_EMBEDDED) as opener, connect(opener.stdout.readline().strip(), None) as call:
        names = samples.write_all(call)
        samples.check(call, names)
    socket = WORK / "embedded/embedded/redis.sock"
    wait_until(lambda: not socket.exists(), "the server has exited")
    return names


def generate(venv: Path, target: Path) -> None:
    WORK.mkdir(mode=0o700)
    try:
        release = Release(venv)
        stores = {"cluster": write_cluster(release)}
        options = release.run("create", "--help")
        if "--durability" in options:
            stores["sync"] = write_sync_cluster(release)
        if "--sentinel" in options:
            stores["sentinel"] = write_sentinel_group(release)
        if any(venv.glob("lib/*/site-packages/pyredis_cluster/embedded")):
            stores["embedded"] = write_embedded_store(release)
        for name in (*stores, "backup"):
            shutil.copytree(WORK / name, target / name, ignore=LEFT_OUT)
        (target / "samples.json").write_text(json.dumps(stores) + "\n")
    finally:
        shutil.rmtree(WORK)


def install(revision: str, python: str, home: Path) -> Path:
    subprocess.run(["git", "archive", "--output", home / "source.tar", revision], check=True)
    subprocess.run([python, "-m", "venv", home / "venv"], check=True)
    subprocess.run([home / "venv/bin/pip", "install", "--quiet", f"{home / 'source.tar'}[all]"], check=True)
    return home / "venv"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("revision", help="a Git revision, or a virtual environment that has the release")
    parser.add_argument("name", help="the name of the new directory")
    parser.add_argument("--python", default=sys.executable, help="an interpreter that the revision supports")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as home:
        venv = Path(args.revision) if Path(args.revision).is_dir() else install(args.revision, args.python, Path(home))
        generate(venv, RELEASES / args.name)


if __name__ == "__main__":
    main()
