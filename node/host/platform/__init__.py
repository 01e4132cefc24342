"""Everything that differs between operating systems, for the node and the tools that start it.

`_linux` is the backend for production. `_posix` has the same names, for macOS and other systems with kqueue. The
backend is chosen once, on import. No other module may use a call that only Linux has.
"""

import select
import sys
from typing import TYPE_CHECKING

IS_LINUX = sys.platform == "linux" and hasattr(select, "epoll")

if TYPE_CHECKING or IS_LINUX:
    from ._linux import *  # noqa: F403
else:
    from ._posix import *  # noqa: F403
