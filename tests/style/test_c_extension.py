"""The C extension is optional for users, but in development it must build and bind."""

from __future__ import annotations

import os
import shutil
import sysconfig
from importlib import import_module
from pathlib import Path

import pytest
from pyredis_cluster.node.native import binding


def test_c_extension_is_built_and_binds_when_a_compiler_is_available() -> None:
    header = Path(sysconfig.get_path("include"), "Python.h")
    if os.environ.get(binding.DISABLED_BY) or not header.exists() or not (shutil.which("gcc") or shutil.which("cc")):
        pytest.skip("the C extension is disabled, or there is no compiler")
    assert binding.native is not None, binding.disabled_reason
    import_module("pyredis_cluster.node.server")  # Raises BindError on a mismatch.
    assert binding.originals
