"""Fail if the C extension was not built although the compiler works. setuptools would skip it silently."""

import os
import shlex
import subprocess
import sys
import sysconfig

from pyredis_cluster.node.host.platform import IS_LINUX
from pyredis_cluster.node.native import binding


def can_compile() -> bool:
    """Return whether the compiler that setuptools uses is installed and finds the headers."""
    compiler = shlex.split(os.environ.get("CC") or sysconfig.get_config_var("CC"))
    command = [*compiler, "-I", sysconfig.get_path("include"), "-fsyntax-only", "-x", "c", "-"]
    try:
        return subprocess.run(command, input=b"#include <Python.h>\n", capture_output=True).returncode == 0
    except OSError:
        return False


if binding.native is None and IS_LINUX and not os.environ.get(binding.DISABLED_BY) and can_compile():
    sys.exit(binding.describe_extension())
