"""Find and import the Python code of a module."""

import hashlib
import importlib
import importlib.util
import os
import sys
from pathlib import Path
from types import ModuleType

from .module import Module


class ModuleError(Exception):
    """A module cannot be loaded or unloaded."""


def load_source(source: str) -> Module:
    """Return the `Module` of a Python file or an import path. A file is run once, unless `forget` is called.

    Raises:
        ModuleError: If that fails. Its cause is any exception that the module raised.
    """
    if source.endswith(".so"):
        raise ModuleError("only Python modules are supported; JSON and the probabilistic types are built in")
    try:
        code = _import_file(Path(source).resolve()) if is_file_name(source) else importlib.import_module(source)
    except (Exception, SystemExit) as error:
        raise ModuleError(f"{type(error).__name__}: {error}") from error
    module = getattr(code, "module", None)
    if not isinstance(module, Module):
        forget(source)
        raise ModuleError("it has no global variable `module` of the type pyredis_cluster.modules.Module")
    return module


def is_file_name(source: str) -> bool:
    """Return whether `source` names a file, as opposed to an import path."""
    return source.endswith(".py") or os.sep in source


def forget(source: str) -> None:
    """Make the next `load_source` run the module's code again."""
    sys.modules.pop(_locate(Path(source).resolve())[0] if is_file_name(source) else source, None)


def _locate(path: Path) -> tuple[str, Path]:
    """Return the name under which to import a file, and the folder in which to look for its own imports."""
    root = path.parent
    while (root / "__init__.py").is_file():
        root = root.parent
    if root == path.parent:  # Its own name may be taken, as with json.py.
        return f"{path.stem}_{hashlib.sha256(bytes(path)).hexdigest()[:8]}", root
    return ".".join(path.relative_to(root).with_suffix("").parts).removesuffix(".__init__"), root


def _import_file(path: Path) -> ModuleType:
    name, root = _locate(path)
    if name in sys.modules:
        return sys.modules[name]
    spec = importlib.util.spec_from_file_location(name, path)
    if spec is None or spec.loader is None:
        raise ImportError(f"{path} is not a Python file")
    if str(root) not in sys.path:
        sys.path.append(str(root))
    code = sys.modules[name] = importlib.util.module_from_spec(spec)
    try:
        spec.loader.exec_module(code)
    except BaseException:
        del sys.modules[name]
        raise
    return code
