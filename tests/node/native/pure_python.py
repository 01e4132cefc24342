"""Helpers to run the pure Python implementation in a process that has the C extension loaded."""

from collections.abc import Iterator
from contextlib import contextmanager
from importlib.util import find_spec, module_from_spec
from types import ModuleType
from typing import Any
from unittest.mock import patch

import pyredis_cluster.node.server.data_node  # noqa: F401 (it binds them)
from pyredis_cluster.node.native import binding
from pyredis_cluster.node.native.binding import originals


def in_python(module: ModuleType) -> ModuleType:
    """Return a fresh copy of a module, imported without the C extension."""
    spec = find_spec(module.__name__)
    assert spec is not None
    assert spec.loader is not None
    created = module_from_spec(spec)
    with patch.object(binding, "native", None), patch.dict("sys.modules", {module.__name__: created}):
        spec.loader.exec_module(created)
    return created


def python_method(owner: type, name: str) -> Any:
    """Return the Python method that C has overridden."""
    return originals[owner, name]


@contextmanager
def python_methods() -> Iterator[None]:
    """Temporarily restore every overridden Python method."""
    with_c = {(owner, name): owner.__dict__[name] for owner, name in originals}
    for (owner, name), function in originals.items():
        setattr(owner, name, function)
    try:
        yield
    finally:
        for (owner, name), function in with_c.items():
            setattr(owner, name, function)
