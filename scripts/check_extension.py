"""Fail if the C extension was not built although a compiler is available. setuptools would skip it silently."""

import shutil
import sys
import sysconfig
from pathlib import Path

from pyredis_cluster.node.native import binding
from pyredis_cluster.node.platform import IS_LINUX

can_build = IS_LINUX and shutil.which("cc") and Path(sysconfig.get_path("include"), "Python.h").exists()
if binding.native is None and can_build:
    sys.exit(binding.describe_extension())
