"""The setuptools command that builds the C extension. It runs before the package can be imported."""

import sys
from os.path import relpath
from pathlib import Path
from runpy import run_path
from sysconfig import get_config_var

from setuptools import Extension
from setuptools.command.build_ext import build_ext
from setuptools.errors import CompileError

HERE = Path(__file__).parent
sources_digest = run_path(str(HERE / "sources.py"))["sources_digest"]
VERSION = run_path(str(HERE.parent / "version.py"))["VERSION"]


class BuildExtension(build_ext):
    """Compile with the package version and a digest of the sources embedded, so that a stale build is detected."""

    def initialize_options(self) -> None:
        super().initialize_options()
        self.force = True  # Modification times are unreliable, and setuptools ignores headers.

    def build_extension(self, ext: Extension) -> None:
        if sys.platform != "linux":
            raise CompileError("The C extension requires Linux. The node will run in pure Python.")
        if get_config_var("Py_GIL_DISABLED"):
            raise CompileError("The C extension requires a Python with a GIL. The node will run in pure Python.")
        ext.sources = sorted(relpath(path) for path in HERE.glob("src/**/*.c"))
        ext.define_macros += [("SOURCES_DIGEST", f'"{sources_digest(HERE)}"'), ("VERSION", f'"{VERSION}"')]
        super().build_extension(ext)
