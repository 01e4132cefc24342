"""Load the optional C extension and let it override Python functions and methods.

The extension is either fully active or not used at all. If it is missing, disabled or built from other sources,
`native` is None and the node runs in pure Python. If it loads but does not match the Python code, `bind` raises.

Both modes behave the same for clients, with four exceptions. Pure Python does not compress RDB strings, does not
defragment, sends no heartbeat while a call holds the GIL, and its forked snapshot process copies most of the dataset.
"""

import os
import select
import sysconfig
from collections.abc import Callable
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import Any

from ..version import VERSION
from .sources import sources_digest

DISABLED_BY = "PYREDIS_NO_SPEEDUPS"
"""The environment variable that disables the C extension."""

_HERE = Path(__file__).parent
_NODE_PACKAGE = __name__.removesuffix(".native.binding")


class BindError(ImportError):
    """The C extension does not match the Python code."""


def _load() -> tuple[ModuleType | None, str]:
    """Return the extension module, or None and the reason why it cannot be used."""
    if not hasattr(select, "epoll"):
        return None, "it needs Linux"
    if os.environ.get(DISABLED_BY):
        return None, f"{DISABLED_BY} is set"
    try:
        module = import_module("._native", __package__)
    except ModuleNotFoundError:
        return None, _explain_missing()
    except ImportError as error:  # An undefined symbol, or a failed self-check.
        return None, f"it cannot be loaded: {error}"
    if module.VERSION != VERSION:
        return None, f"it was built for version {module.VERSION}, not {VERSION}; reinstall the package"
    if sources_digest(_HERE) not in (None, module.SOURCES_DIGEST):
        return None, "its sources have changed; run `pip install -e .` to rebuild it"
    return module, ""


def _explain_missing() -> str:
    abi = sysconfig.get_config_var("SOABI")
    other_abis = ", ".join(sorted(path.name.split(".")[1] for path in _HERE.glob("_native.*.so")))
    if other_abis:
        return f"it was built for {other_abis}, not {abi}; reinstall the package"
    return f"it was not built for {abi}; install a C compiler and reinstall the package"


native, disabled_reason = _load()

_marked_methods: dict[str, Callable[..., Any]] = {}
"""The methods marked with `overridden_in_c`, by the name of the C function."""

originals: dict[tuple[type, str], Callable[..., Any]] = {}
"""The Python methods that `bind` has replaced, by class and method name."""


def overridden_in_c[Function: Callable[..., Any]](c_name: str) -> Callable[[Function], Function]:
    """Replace the decorated function or method with the C function `c_name`, if the extension is loaded.

    A function or class method is replaced immediately, and its Python body never runs. A method is replaced by `bind`.
    Its C version may handle only the common case and call the Python body otherwise. Other C code may call that
    version directly, bypassing subclasses and mocks. Either way, change both implementations together, and pass
    arguments by position.
    """

    def decorate(function: Function) -> Function:
        if native is None:
            return function
        if "." in function.__qualname__ and not hasattr(native, c_name):
            _marked_methods[c_name] = function
            return function
        replacement: Function = getattr(native, c_name)
        return replacement

    return decorate


def bind() -> None:
    """Replace every marked method with its C version. Call this before any command runs. Idempotent.

    Raises:
        BindError: If a marked method has no C version, or a class, attribute, method or constant that registry.h
            names does not exist. No method is replaced in that case.
    """
    if native is None or originals:
        return
    problems: list[object] = []
    descriptors = native.bind(_lookup, _marked_methods, problems)
    problems += [
        f"{method.__qualname__} is marked as overridden by {c_name}, which is not in EACH_OVERRIDE"
        for c_name, method in _marked_methods.items()
        if c_name not in descriptors
    ]
    if problems:
        raise BindError(
            f"The C extension does not match the Python code. Update its registry.h, or set {DISABLED_BY}=1 to run "
            "without it." + "".join(f"\n  {problem}" for problem in problems)
        )
    for c_name, descriptor in descriptors.items():
        owner, method = descriptor.__objclass__, _marked_methods[c_name]
        originals[owner, method.__name__] = method
        setattr(owner, method.__name__, descriptor)


def _lookup(module: str, name: str) -> Any:
    return getattr(import_module(f"{_NODE_PACKAGE}.{module}"), name)


def extension_status() -> str:
    """Return "enabled" or "disabled", as INFO reports it."""
    return "disabled" if native is None else "enabled"


def describe_extension() -> str:
    """Return the start-up log line that says whether the extension is in use, and if not, why."""
    return (
        f"C extension disabled, running in pure Python: {disabled_reason}" if native is None else "C extension enabled"
    )
