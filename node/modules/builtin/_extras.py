"""Import the libraries of an extra on first use."""

import functools
import importlib
import os
import sys
import threading
from contextlib import suppress
from typing import Final

from pyredis_cluster.node.modules.api import LibraryMemory, MissingDependencyError

# The libraries read these as they load. Thread pools do not survive a fork, and would compete with the other nodes of
# the machine. Huge pages make each write during a snapshot copy 2 MB.
_ENVIRONMENT: Final = {
    "OMP_NUM_THREADS": "1",
    "OPENBLAS_NUM_THREADS": "1",
    "MKL_NUM_THREADS": "1",
    "VECLIB_MAXIMUM_THREADS": "1",
    "NUMPY_MADVISE_HUGEPAGE": "0",
}
_FEATURES: Final = {"search": "search and vector sets", "timeseries": "time series"}
_environment_lock: Final = threading.Lock()


@functools.cache
def require(*libraries: str, extra: str = "search") -> None:
    """Load libraries such as "numpy", without thread pools. Call this before importing code that imports them.

    Raises:
        MissingDependencyError: If one is missing. The message says what to install.
    """
    with _environment_lock, LibraryMemory.measure():
        _import_libraries(libraries, extra)


def _import_libraries(libraries: tuple[str, ...], extra: str) -> None:
    previous = {name: os.environ[name] for name in _ENVIRONMENT if name in os.environ}
    os.environ.update(_ENVIRONMENT)
    try:
        for library in libraries:
            importlib.import_module(library)
    except ImportError as error:
        reason = str(error).strip().partition("\n")[0]
        raise MissingDependencyError(
            f"{_FEATURES[extra]} need the '{extra}' extra ({reason}). Run: pip install 'pyredis-cluster[{extra}]'"
        ) from None
    finally:
        for name in _ENVIRONMENT:
            del os.environ[name]
        os.environ.update(previous)


def is_preloading(name: str) -> bool:
    """Start importing a module in a thread, so that clients are served meanwhile. Return whether that is under way."""
    return _start_import(name).is_alive()


@functools.cache
def _start_import(name: str) -> threading.Thread:
    def run() -> None:
        with suppress(Exception):  # The caller's own import will raise it again.
            importlib.import_module(name)

    thread = threading.Thread(target=run, name="import")
    if name not in sys.modules:
        importlib.import_module("concurrent.futures.thread")  # Its fork hooks must not be added during a fork.
        with suppress(RuntimeError):  # Without a thread, the caller's own import does the work.
            thread.start()
            os.register_at_fork(before=thread.join)  # A child must not inherit its locks.
    return thread
