"""The two data planes in one process: `python_plane` takes the compiled methods away for a while."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from importlib.util import find_spec, module_from_spec
from types import ModuleType
from typing import Any
from unittest.mock import patch

import pyredis_cluster.node.server  # noqa: F401 (it binds them)
from pyredis_cluster.node.native import binding
from pyredis_cluster.node.native.binding import originals


def in_python(module: ModuleType) -> ModuleType:
    """in_python(bits) -> the module as it is without the compiled data plane."""
    spec = find_spec(module.__name__)
    assert spec is not None
    assert spec.loader is not None
    made = module_from_spec(spec)
    with patch.object(binding, "native", None), patch.dict("sys.modules", {module.__name__: made}):
        spec.loader.exec_module(made)
    return made


def python_method(owner: type, name: str) -> Any:
    """python_method(Database, "read") -> the function that C stands in for."""
    return originals[owner, name]


@contextmanager
def python_plane() -> Iterator[None]:
    """Inside of it no class has a C method."""
    compiled = {(owner, name): owner.__dict__[name] for owner, name in originals}
    for (owner, name), function in originals.items():
        setattr(owner, name, function)
    try:
        yield
    finally:
        for (owner, name), function in compiled.items():
            setattr(owner, name, function)
