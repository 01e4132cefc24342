"""Scripted tests on whole nodes in virtual time.

    @simulated(topology="standalone", replicas=0, persistence="always")
    def test_write_survives_a_power_cut(world: World) -> None:
        [node] = world.nodes
        node.call("SET", "k", "v")
        node.machine.cut_power()
        node.start()
        settle(world)
        assert node.call("GET", "k") == b"v"

A simulation needs its own `ENVIRONMENT` and changes its process for good. So each pytest worker starts one more
interpreter, which forks for each test. A test may patch anything, and need not clean up. Consecutive tests with equal
options are forks of one deployed world, which is faster.
"""

import ast
import atexit
import faulthandler
import inspect
import multiprocessing
import os
import signal
import sys
import traceback
from collections.abc import Callable
from contextlib import suppress
from functools import cache, wraps
from importlib.util import find_spec, module_from_spec
from multiprocessing.connection import Connection
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest
from _pytest.assertion.rewrite import rewrite_asserts

from tests.simulator.nodes import ENVIRONMENT
from tests.simulator.nodes.isolation import TIMEOUT_S, prepare
from tests.simulator.nodes.script import build_world, run_script

ROOT = Path(__file__).parents[2]

Test = Callable[..., None]


def simulated(**options: Any) -> Callable[[Test], Test]:
    """Run a test function as the operator of a `World` that is deployed and settled, and is its first argument.

    Its other arguments come from `parametrize`, and are pickled.

    Args:
        options: Those of `build_world`. An argument of the test that has the name of one also sets it.
    """

    def decorate(test: Test) -> Test:
        @wraps(test)
        def run(**arguments: Any) -> None:
            shared = {name: arguments[name] for name in arguments.keys() & inspect.signature(build_world).parameters}
            failure, timeline = _HELPER.run(test.__module__, options | shared, test.__name__, arguments)
            print(*timeline, sep="\n")
            if failure:
                pytest.fail(failure, pytrace=False)

        _, *others = inspect.signature(test).parameters.values()
        run.__signature__ = inspect.Signature(others)
        return run

    return decorate


class _Helper:
    """The other interpreter, which starts on demand. It also exits if pytest is killed."""

    def __init__(self) -> None:
        self._pid: int | None = None
        self._deployed: object = None

    def run(self, module: str, options: dict[str, Any], name: str, arguments: dict[str, Any]) -> tuple[str, list[str]]:
        if self._pid is None:
            self._start()
        try:
            if self._deployed != (module, options):
                self._deployed = module, options
                self._connection.send(None)
            self._connection.send((module, options, name, arguments))
            return self._connection.recv()
        except BaseException:  # After a timeout, the next test would get this one's result.
            self.stop()
            raise

    def _start(self) -> None:
        self._connection, theirs = multiprocessing.Pipe()
        path = [str(ROOT), *sys.path]
        code = f"import sys; sys.path[:] = {path!r}; from {__name__} import serve; serve({theirs.fileno()})"
        with theirs:
            os.set_inheritable(theirs.fileno(), True)
            command = [sys.executable, "-c", code]
            self._pid = os.posix_spawn(sys.executable, command, os.environ | ENVIRONMENT, setpgroup=0)

    def stop(self) -> None:
        if self._pid is not None:
            os.killpg(self._pid, signal.SIGKILL)
            os.waitpid(self._pid, 0)
            self._connection.close()
            self._pid = None


_HELPER = _Helper()
atexit.register(_HELPER.stop)


# In the other interpreter


@cache
def _import_tests(name: str) -> ModuleType:
    """Import a file as pytest does, so that a failed assertion shows its values."""
    spec = find_spec(name)
    path, module = spec.origin, module_from_spec(spec)
    source, sys.modules[name] = Path(path).read_bytes(), module
    rewrite_asserts(tree := ast.parse(source), source, path)
    exec(compile(tree, path, "exec", dont_inherit=True), vars(module))
    return module


def _run_tests(connection: Connection, request: Any) -> None:
    """Deploy a world, and run each requested test in a fork of it, until the request is None."""

    def fork_for_each_test(request: Any) -> None:
        faulthandler.cancel_dump_traceback_later()
        while pid := os.fork():
            if status := os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]):
                os._exit(status)
            if (request := connection.recv()) is None:
                os._exit(0)
        faulthandler.dump_traceback_later(TIMEOUT_S, exit=True)
        module, _, name, arguments = request
        getattr(_import_tests(module), name).__wrapped__(world, **arguments)

    faulthandler.dump_traceback_later(TIMEOUT_S, exit=True)
    world, failure = build_world(**request[1]), ""
    try:
        run_script(world, lambda: fork_for_each_test(request))
    except BaseException:
        failure = f"{traceback.format_exc()}\nat {world.scheduler.now_s:.4f} s of the timeline"
    connection.send((failure, world.timeline.lines))


def serve(fd: int) -> None:
    prepare()
    with Connection(fd) as connection, suppress(EOFError):
        while True:
            if (request := connection.recv()) is None:
                continue
            _import_tests(request[0])
            child = multiprocessing.get_context("fork").Process(target=_run_tests, args=(connection, request))
            child.start()
            child.join()
            if child.exitcode:
                sys.exit(f"The simulation ended with status {child.exitcode}.")
