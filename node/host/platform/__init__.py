"""Everything that differs between operating systems, for the node and the tools that start it.

`_linux` is the backend for production. `_posix` has the same names, for macOS and other systems with kqueue. The
backend is chosen once, on import. No other module may use a call that only Linux has.
"""

import os
import select
import sys
from typing import TYPE_CHECKING

if not hasattr(os, "fork"):
    raise ImportError("pyredis-cluster's nodes need Linux or macOS. On Windows, use WSL. The clients work without it.")

IS_LINUX = sys.platform == "linux" and hasattr(select, "epoll")

if TYPE_CHECKING or IS_LINUX:
    from ._linux import *  # noqa: F403
else:
    from ._posix import *  # noqa: F403
