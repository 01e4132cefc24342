"""Which data plane runs: the compiled module (node/native), or plain Python where it isn't there, isn't wanted or
doesn't fit.

Law: both do the same. C stands in for a method's plainest case and hands the rest to the Python method.
"""

from __future__ import annotations

import os
import sysconfig
from collections.abc import Callable
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import Any

from ..version import VERSION
from .sources import sources_digest

DISABLED_BY = "PYREDIS_NO_SPEEDUPS"
"""The environment variable that keeps the compiled module out."""

HERE = Path(__file__).parent

NODE = __name__.removesuffix(".native.binding")


def _load() -> tuple[ModuleType | None, str]:
    """The compiled module; or None, and why it isn't used."""
    if os.environ.get(DISABLED_BY):
        return None, f"{DISABLED_BY} is set"
    try:
        found = import_module("._native", __package__)
    except ModuleNotFoundError:
        return None, _why_missing()
    except ImportError as error:  # a symbol of the C library, for one
        return None, f"the compiled one can't be loaded: {error}"
    if found.VERSION != VERSION:
        return None, f"the compiled one belongs to version {found.VERSION}, and this is {VERSION}: install it anew"
    if sources_digest(HERE) not in (None, found.SOURCES_DIGEST):
        return None, "the compiled one was built from other sources than these; `pip install -e .` builds it anew"
    return found, ""


def _why_missing() -> str:
    """Whether there is one for another Python."""
    mine = sysconfig.get_config_var("SOABI")
    others = ", ".join(sorted(path.name.split(".")[1] for path in HERE.glob("_native.*.so")))
    if others:
        return f"the compiled one is for {others}, and this Python is {mine}: install it anew"
    return f"there is no compiled one for {mine}; with a C compiler, `pip install` makes it"


native, _why_python = _load()

originals: dict[tuple[type, str], Callable[..., Any]] = {}
"""The Python methods that C stands in for, by class and name."""


def bind() -> None:
    """bind(): C stands in for the hot methods from now on; once in a process, when their modules are imported.

    If node/ no longer has what C needs (native/registry.h), all methods stay as they are, and `described` says why.
    """
    global _why_python
    if native is None:
        return
    try:
        originals.update(native.bind(_find))
    except (ImportError, AttributeError, TypeError, ValueError) as error:
        _why_python = f"the compiled one doesn't fit: {error}"


def _find(module: str, name: str) -> Any:
    """What C asks for: _find("keyspace.database", "Database")."""
    return getattr(import_module(f"{NODE}.{module}"), name)


def data_plane() -> str:
    """data_plane() -> "c" or "python", as INFO has it."""
    return "c" if originals else "python"


def why_python() -> str:
    """why_python() -> why the data plane is plain Python; "" where it is compiled."""
    return _why_python


def described() -> str:
    """described() -> the data plane for the log, and if that is plain Python, why."""
    return f"plain Python: {_why_python}" if _why_python else "compiled (C)"
