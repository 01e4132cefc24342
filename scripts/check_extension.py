"""Fail if the C extension was not built although a compiler is available. setuptools would skip it silently."""

import shutil
import sys
import sysconfig
from pathlib import Path

from pyredis_cluster.node.native import binding

if binding.native is None and shutil.which("cc") and Path(sysconfig.get_path("include"), "Python.h").exists():
    sys.exit(binding.describe_extension())
