"""Give each run a forked process, so that it starts from the same state and leaves nothing behind."""

import faulthandler
import gc
import multiprocessing
import pkgutil
import signal
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from importlib import import_module
from itertools import islice
from multiprocessing.connection import Connection, wait
from typing import Any

from pyredis_cluster.node.commands.table import discover
from pyredis_cluster.node.modules import builtin

from .plan import Plan
from .run import Result, Run

CPU_TIMEOUT_S = 300
"""A run that takes this much CPU time is in a loop without any call to its host."""
TIMEOUT_S = 3600
"""A run that takes this much real time is blocked. On a busy machine, a healthy one can take many minutes."""

Execute = Callable[[Plan], Result]

_FORK = multiprocessing.get_context("fork")


def prepare() -> None:
    """Import all that runs need, which a node would otherwise do late, or in a real thread."""
    discover()
    import_module("pyredis_cluster.client.sync.client")
    import_module("cryptography.hazmat.primitives.ciphers.aead")
    for module in pkgutil.walk_packages(builtin.__path__, f"{builtin.__name__}."):
        import_module(module.name)
    gc.disable()  # It would finalize the tasks of dead nodes at an unpredictable time, on another node's host.


def _execute(plan: Plan) -> Result:
    return Run(plan).execute()


def _run_in_child(plan: Plan, execute: Execute, results: Connection) -> None:
    faulthandler.dump_traceback_later(TIMEOUT_S, exit=True)
    faulthandler.register(signal.SIGPROF, chain=True)
    signal.setitimer(signal.ITIMER_PROF, CPU_TIMEOUT_S)
    results.send(execute(plan))


def run_all(plans: Iterable[Plan], jobs: int, execute: Execute = _execute) -> Iterator[tuple[Plan, Result]]:
    """Yield the results as they become ready. `execute` is called in the forked process."""
    running: dict[Any, tuple[Plan, multiprocessing.process.BaseProcess]] = {}
    waiting = iter(plans)
    while True:
        for plan in islice(waiting, jobs - len(running)):
            reader, writer = _FORK.Pipe(duplex=False)
            with writer:
                running[reader] = plan, _FORK.Process(target=_run_in_child, args=(plan, execute, writer), daemon=True)
                running[reader][1].start()
        if not running:
            return
        ready: Any = wait([*running])[0]
        plan, process = running.pop(ready)
        with ready:
            try:
                result = ready.recv()
            except EOFError:
                result = Result("died: the process hung or crashed", "", [], Counter())
        process.join()
        yield plan, result


def run_one(plan: Plan, execute: Execute = _execute) -> Result:
    [(_, result)] = run_all([plan], jobs=1, execute=execute)
    return result
