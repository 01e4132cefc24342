"""The startup logo (Redis: redisAsciiArt)."""

import os
import sys

from ...config.config import Config
from ...version import REDIS_VERSION

_LOGO = r"""
      ___________
     /   /   /  /|     pyredis-node, compatible with Redis {version}
    /___/___/__/ |
    |   |   |  | /|    Running in {mode} mode
    |___|___|__|/ |    Port: {port}
    |   |   |  | /     PID: {pid}
    |___|___|__|/
"""


def show_banner(config: Config) -> None:
    """Print the logo if the log goes to a terminal or always-show-logo is on."""
    logs_to_terminal = not config.logfile and not config.syslog_enabled and sys.stdout.isatty()
    if config.always_show_logo or logs_to_terminal:
        mode = config.mode
        port = config.port or config.tls_port
        print(_LOGO.format(version=REDIS_VERSION, mode=mode, port=port, pid=os.getpid()), flush=True)
