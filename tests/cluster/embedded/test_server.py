"""`EmbeddedServer` with real processes: sharing, lifetime, crashes, paths, settings and damage."""

import os
import pickle
import shutil
import signal
import stat
import subprocess
import sys
import sysconfig
import venv
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import psutil
import pytest
import redis
from pyredis_cluster import EmbeddedServer, LaunchError
from pyredis_cluster.embedded import files
from pyredis_cluster.embedded.settings import RESERVED, normalize
from pyredis_cluster.node.config.config import Config
from pyredis_cluster.node.config.table import DIRECTIVES
from pyredis_cluster.testing import LocalNode

from tests.support.processes import Processes, wait_until
from tests.support.requirements import ROOT

pytestmark = pytest.mark.system

PREAMBLE = """
import os, socket, sys, time
from pyredis_cluster import EmbeddedServer

def incr(server):
    with socket.socket(socket.AF_UNIX) as sock:
        sock.connect(server.socket_path)
        sock.sendall(b"INCR n\\r\\n")
        print(int(sock.recv(100)[1:]), flush=True)
"""
INCREMENT = "appendonlydir/appendonly.aof.1.incr.aof"
MANIFEST = "appendonlydir/appendonly.aof.manifest"


def call(server: EmbeddedServer, *args: object) -> Any:
    with redis.Redis.from_url(server.url) as client:
        return client.execute_command(*args)


def pid_of(server: EmbeddedServer) -> int:
    return call(server, "INFO")["process_id"]


def is_stopped(directory: Path) -> bool:
    return files.can_lock(directory / files.SERVER_LOCK, exclusive=False)


def read_files(directory: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file() and path.suffix != ".log"}


@contextmanager
def program(code: str, directory: Path) -> Iterator[subprocess.Popen[str]]:
    streams = dict.fromkeys(("stdin", "stdout"), subprocess.PIPE)
    command = [sys.executable, "-c", PREAMBLE + code]
    with subprocess.Popen(command, cwd=directory, text=True, start_new_session=True, **streams) as process:
        try:
            yield process
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def test_racing_opens_and_closes_count_each_write_once(tmp_path: Path) -> None:
    code = """
for pause_s in (0, 0.001, 0.005, 0.02, 0.1):
    with EmbeddedServer("data") as server:
        incr(server)
    time.sleep(pause_s)
"""
    with ExitStack() as stack:
        users = [stack.enter_context(program(code, tmp_path)) for _ in range(4)]
        assert sorted(int(line) for user in users for line in user.stdout) == [*range(1, 21)]
    assert is_stopped(tmp_path / "data")


def test_threads_and_pickles_share_one_server_until_the_last_close(tmp_path: Path) -> None:
    with ThreadPoolExecutor(6) as pool:
        servers = [*pool.map(EmbeddedServer, [tmp_path] * 6)]
        descriptors = psutil.Process().num_fds()
        with pickle.loads(pickle.dumps(servers[0])) as last:
            assert psutil.Process().num_fds() <= descriptors  # The tasks of a process pool never close their copies.
            pids = {*map(pid_of, servers)}
            [*pool.map(EmbeddedServer.close, servers * 2)]
            assert pids == {pid_of(last)}
    assert is_stopped(tmp_path)


def test_forks_are_independent_users_and_a_kill_ends_the_last(tmp_path: Path) -> None:
    code = """
with EmbeddedServer(".") as server:
    if not os.fork():
        sys.exit()
    os.wait()
    incr(server)
    if not os.fork():
        input()
        incr(server)
        input()
"""
    with program(code, tmp_path) as parent:
        assert parent.wait() == 0
        print(file=parent.stdin, flush=True)
        assert [parent.stdout.readline() for _ in range(2)] == ["1\n", "2\n"]
    wait_until(lambda: is_stopped(tmp_path), "the server exits")
    assert "ready to exit" in (tmp_path / files.LOG).read_text()


def test_server_shares_no_signals_or_pipes_with_its_opener(tmp_path: Path) -> None:
    opening = "EmbeddedServer('.', {'maxmemory': '1gb'})"
    with program(f"os.umask(0); os.dup2(1, 9); incr({opening}); input()", tmp_path) as opener:
        opener.stdout.readline()
        assert not psutil.Process(opener.pid).children()
        with EmbeddedServer(tmp_path) as server:
            os.killpg(opener.pid, signal.SIGINT)
            assert opener.stdout.read() == ""
            assert call(server, "INCR", "n") == 2
            call(server, "SAVE")
            assert not [path for path in tmp_path.rglob("*") if path.stat().st_mode & 0o077]
            assert stat.S_IMODE(Path(server.socket_path).parent.stat().st_mode) == 0o700
            assert not psutil.Process(pid_of(server)).net_connections("inet")
            with program(f"{opening}; print(*sys.modules)", tmp_path) as second:
                assert not {"trio", "redis", "psutil", "ssl", "subprocess"} & {*second.stdout.read().split()}


def test_open_after_a_crash_restores_writes_and_settings_for_earlier_users(tmp_path: Path) -> None:
    with EmbeddedServer(tmp_path, {"maxmemory": "1gb"}) as survivor:
        for count in (1, 2):
            assert call(survivor, "INCR", "n") == count
            os.kill(pid_of(survivor), signal.SIGKILL)
            with (tmp_path / INCREMENT).open("ab") as file:
                file.write(b"*2\r\n$4\r\nIN")
            EmbeddedServer(tmp_path).close()
        assert (call(survivor, "GET", "n"), call(survivor, "INFO")["maxmemory"]) == (b"2", 1 << 30)


def test_full_disk_loses_no_acknowledged_write_and_does_not_prevent_the_exit(tmp_path: Path) -> None:
    with EmbeddedServer(tmp_path) as server:
        call(server, "SET", "k", "old")
        psutil.Process(pid_of(server)).rlimit(psutil.RLIMIT_FSIZE, (100_000, 100_000))
        with pytest.raises(redis.RedisError):
            call(server, "SET", "k", "x" * 200_000)
    with EmbeddedServer(tmp_path) as server:
        assert call(server, "GET", "k") == b"old"


@pytest.mark.parametrize("name", ["/".join(["x" * 200] * 4), "a b?#%41*'\"\n\udcff"], ids=["long", "odd"])
def test_any_path_has_one_url(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    with EmbeddedServer(tmp_path / name) as first:
        monkeypatch.chdir(tmp_path)
        monkeypatch.setenv("TMPDIR", str(tmp_path))
        Path("alias").symlink_to(name)
        with EmbeddedServer("alias") as second:
            assert second.url == first.url
            assert call(second, "INCR", "n") == 1
        Path(first.socket_path).parent.unlink()
        wait_until(Path(first.socket_path).exists, "the server restores the link")
    assert not Path(first.socket_path).parent.is_symlink()


def test_short_path_with_a_space_needs_no_link() -> None:
    with TemporaryDirectory(" é", dir="/tmp") as directory, EmbeddedServer(directory) as server:
        assert Path(server.socket_path).is_relative_to(server.directory)
        assert call(server, "INCR", "n") == 1


def test_server_outlasts_the_signal_that_stops_its_service(tmp_path: Path) -> None:
    with EmbeddedServer(tmp_path) as server:
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT):
            os.kill(pid_of(server), number)
            assert call(server, "BLPOP", "nothing", 0.2) is None
    assert "ready to exit" in (tmp_path / files.LOG).read_text()


@pytest.mark.parametrize("executable", ["/usr/bin/uwsgi", ""])
def test_server_starts_from_a_program_that_embeds_python(tmp_path: Path, executable: str) -> None:
    with program(f"sys.executable = {executable!r}\nwith EmbeddedServer('.') as it: incr(it)", tmp_path) as host:
        assert host.stdout.read() == "1\n"


def test_server_starts_if_the_package_is_found_only_through_sys_path(tmp_path: Path) -> None:
    venv.create(tmp_path / "empty", symlinks=True)
    (package := tmp_path / "vendor/pyredis_cluster").mkdir(parents=True)
    for path in [*ROOT.glob("cluster/*"), ROOT / "node", ROOT / "gossip", ROOT / "client"]:
        (package / path.name).symlink_to(path)
    (tmp_path / "sortedcontainers.py").write_text("raise SystemExit('the server imports a module of the application')")
    code = f"import sys; sys.path += ['vendor', {sysconfig.get_path('purelib')!r}]{PREAMBLE}"
    command = [tmp_path / "empty/bin/python", "-c", code + "with EmbeddedServer('data') as it: incr(it)"]
    assert subprocess.check_output(command, cwd=tmp_path, text=True) == "1\n"


def test_planted_directory_is_rejected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / files.PRIVATE).symlink_to(tmp_path)
    with pytest.raises(LaunchError, match="is a link"):
        EmbeddedServer(tmp_path)
    monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    with pytest.raises(LaunchError, match="another user"):
        EmbeddedServer(tmp_path / "theirs")


def test_conflicting_settings_change_nothing(tmp_path: Path) -> None:
    with EmbeddedServer(tmp_path, {"maxmemory": "1gb", "save": "''"}) as server:
        EmbeddedServer(tmp_path, {"MaxMemory": 1 << 30, "save": "", "hz": 10, "appendonly": "yes"}).close()
        for name, value in (("maxmemory", "2gb"), ("hz", 20)):
            with pytest.raises(LaunchError, match=f"another value of {name}"):
                EmbeddedServer(tmp_path, {name: value})
        for name, value in (("port", 7999), ("appendonly", "no"), ("appendfsync", "no"), ("requirepass", "x")):
            with pytest.raises(redis.ResponseError, match="embedded"):
                call(server, "CONFIG", "SET", name, value)
        assert call(server, "INFO")["maxmemory"] == 1 << 30
    before = read_files(tmp_path)
    with pytest.raises(LaunchError, match="No loaded module"):
        EmbeddedServer(tmp_path, {"no.such": 1})
    assert read_files(tmp_path) == before
    with EmbeddedServer(tmp_path, {"maxmemory": "2gb"}) as server:
        assert call(server, "INFO")["maxmemory"] == 2 << 30


def test_invalid_or_reserved_settings_create_nothing(tmp_path: Path) -> None:
    for name in (*RESERVED, "Port", "slaveof", "include", "user", "maxmemory", "a.b 1\nport", "sentinel"):
        with pytest.raises(LaunchError):
            EmbeddedServer(tmp_path / "new", {name: "x"})
    assert not (tmp_path / "new").exists()


def test_normalized_settings_keep_their_meaning() -> None:
    config = Config()
    defaults = {each.name: config.text(each.name) for each in DIRECTIVES if each.name not in RESERVED}
    config.load_args([word for name, value in normalize(defaults).items() for word in (f"--{name}", value)])
    assert {name: config.text(name) for name in defaults} == normalize(defaults) == defaults


@pytest.fixture(scope="module")
def closed(tmp_path_factory: pytest.TempPathFactory) -> Path:
    with EmbeddedServer(tmp_path_factory.mktemp("closed")) as server:
        call(server, "SET", "k", "value")
    return server.directory


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("name", "damage"),
    [
        (INCREMENT, lambda data: data.replace(b"value", b"valuE")),
        (INCREMENT, lambda data: data[:-3]),
        (INCREMENT, lambda data: data + b"garbage\r\n"),
        (INCREMENT, None),
        (MANIFEST, lambda data: data.splitlines(keepends=True)[0]),
        (MANIFEST, None),
        (files.SETTINGS, lambda data: b"["),
    ],
)
def test_damage_is_reported_and_left(
    closed: Path, tmp_path: Path, name: str, damage: Callable[[bytes], bytes] | None
) -> None:
    path = shutil.copytree(closed, tmp_path, dirs_exist_ok=True) / name
    if damage is None:
        path.unlink()
    else:
        path.write_bytes(damage(path.read_bytes()))
    before = read_files(tmp_path)
    with pytest.raises(LaunchError, match=path.name):
        EmbeddedServer(tmp_path)
    assert read_files(tmp_path) == before


def test_directory_of_a_plain_node_opens_only_after_it_has_stopped(
    closed: Path, tmp_path: Path, processes: Processes
) -> None:
    directory = shutil.copytree(closed, tmp_path / "data")
    node = processes.node(dir=str(directory))
    with redis.Redis(port=node.port) as client:
        client.append("k", "s")
        client.save()
    with pytest.raises(LaunchError, match="in use by another node"):
        EmbeddedServer(directory)
    processes.stop()
    with EmbeddedServer(directory) as server:
        assert call(server, "GET", "k") == b"values"


def test_local_node_with_a_directory_points_here(tmp_path: Path) -> None:
    with pytest.raises(LaunchError, match="EmbeddedServer"), LocalNode(settings={"dir": str(tmp_path)}):
        pass


@pytest.mark.parametrize("is_link", [False, True])
def test_directory_that_a_stranger_may_have_prepared_is_rejected(tmp_path: Path, is_link: bool) -> None:
    (directory := tmp_path / "data").mkdir()
    if is_link:
        (directory / files.AOF).symlink_to(tmp_path)
    else:
        directory.chmod(0o1777)
    with pytest.raises(LaunchError, match="another user"):
        EmbeddedServer(directory)


def test_server_cannot_be_made_a_replica(tmp_path: Path) -> None:
    with EmbeddedServer(tmp_path) as server, pytest.raises(redis.ResponseError, match="unknown command"):
        call(server, "REPLICAOF", "127.0.0.1", "1")


@pytest.mark.parametrize("name", ["parent", "parent/data", "parent/data/dump.rdb"])
def test_path_that_a_stranger_owns_is_rejected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    def lstat(path: Path) -> os.stat_result:
        found = os.lstat(path)
        return os.stat_result((*found[:4], 54321, *found[5:])) if path == tmp_path / name else found

    (tmp_path / "parent/data/dump.rdb").mkdir(parents=True)
    monkeypatch.setattr(Path, "lstat", lstat)
    with pytest.raises(LaunchError, match=f"{name} belongs to another user"):
        EmbeddedServer(tmp_path / "parent/data")
