"""Measure the time and memory of start-up, BGSAVE, loading an RDB file and a full sync."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import ExitStack, suppress

import psutil

from ...errors import OperatorError
from ..results import Figure, Section
from ..servers import OURS, BenchServer, Launch, peak_rss_bytes, spawned, wait_until_ready
from ..site import Scale, Site

START_REPEATS = 5
VALUE_BYTES = 64
POLL_S = 0.005
OPERATION_TIMEOUT_S = 120.0
SETTINGS = {"enable-debug-command": "yes", "repl-diskless-sync-delay": "0"}


def _wait(condition: Callable[[], bool], what: str) -> float:
    """Return the seconds until a condition holds."""
    began = time.monotonic()
    while not condition():
        if time.monotonic() - began > OPERATION_TIMEOUT_S:
            raise OperatorError(f"{what} took over {OPERATION_TIMEOUT_S:.0f} s")
        time.sleep(POLL_S)
    return time.monotonic() - began


class _ChildMemory:
    """Tracks the peak private memory of a forked child: the pages that it or its parent wrote after the fork."""

    def __init__(self, pid: int) -> None:
        self._parent = psutil.Process(pid)
        self.peak_bytes = 0

    def sample(self) -> None:
        with suppress(psutil.NoSuchProcess):
            for child in self._parent.children():
                self.peak_bytes = max(self.peak_bytes, child.memory_full_info().uss)


def populate(server: BenchServer, keys: int) -> None:
    """Create `keys` strings of VALUE_BYTES each."""
    server.link.call("DEBUG", "POPULATE", keys, "key", VALUE_BYTES)


def measure_operations(site: Site, scale: Scale) -> Section:
    keys = f"{scale.keys:,} keys"
    notes = (
        f"Standalone servers; keys hold {VALUE_BYTES} bytes. BGSAVE's memory is what its child has for itself. "
        "A full synchronization is to an empty replica on the same core, without a delay before it."
    )
    section = Section("operations", "Operations", notes)
    figures = {
        name: Figure(what, unit)
        for name, what, unit in (
            ("start", "start, until PING is answered", "ms"),
            ("bgsave", f"BGSAVE of {keys}", "s"),
            ("child", f"memory of BGSAVE's child, {keys}", "MB"),
            ("load", f"start with a file of {keys}", "s"),
            ("peak", f"peak memory of that, {keys}", "MB"),
            ("sync", f"full synchronization of {keys}", "s"),
        )
    }
    section.figures.extend(figures.values())
    for name, _ in site.programs.servers():

        def record(figure: str, value: float, name: str = name) -> None:
            (figures[figure].ours if name == OURS else figures[figure].redis).append(value)

        _start(site, name, record)
        _save_load_and_sync(site, name, scale, record)
    return section


def _start(site: Site, name: str, record: Callable[[str, float], None]) -> None:
    program = dict(site.programs.servers())[name]
    for _ in range(START_REPEATS):
        site.report(f"start: {name}")
        with site.directory(name) as home:
            began = time.monotonic()
            with spawned(Launch(name, program, home, site.cores.server)) as server:
                wait_until_ready(server, home)
                record("start", (time.monotonic() - began) * 1000)


def _save_load_and_sync(site: Site, name: str, scale: Scale, record: Callable[[str, float], None]) -> None:
    program = dict(site.programs.servers())[name]
    with ExitStack() as stack:
        home = stack.enter_context(site.directory(name))
        launch = Launch(name, program, home, site.cores.server, settings=SETTINGS)
        site.report(f"BGSAVE: {name}")
        with spawned(launch) as server:
            wait_until_ready(server, home)
            populate(server, scale.keys)
            server.settle()
            child = _ChildMemory(server.pid)
            server.link.call("BGSAVE")

            def saved() -> bool:
                child.sample()
                return server.info("persistence")["rdb_bgsave_in_progress"] == "0"

            record("bgsave", _wait(saved, f"{name}'s BGSAVE"))
            record("child", child.peak_bytes / 1e6)
        site.report(f"loading: {name}")
        began = time.monotonic()
        primary = stack.enter_context(spawned(launch))
        wait_until_ready(primary, home, OPERATION_TIMEOUT_S)
        record("load", time.monotonic() - began)
        record("peak", peak_rss_bytes(primary.pid) / 1e6)
        if primary.link.call("DBSIZE") != scale.keys:
            raise OperatorError(f"{name} has not loaded the {scale.keys} keys that it saved")
        site.report(f"full synchronization: {name}")
        replica = stack.enter_context(site.server(name, settings=SETTINGS))
        host, port = primary.link.address.host, primary.port
        replica.link.call("REPLICAOF", host, port)
        record("sync", _wait(lambda: _in_sync(replica, scale.keys), f"{name}'s full synchronization"))


def _in_sync(replica: BenchServer, keys: int) -> bool:
    try:
        return replica.info("replication").get("master_link_status") == "up" and replica.link.call("DBSIZE") == keys
    except OperatorError:
        return False  # still loading
