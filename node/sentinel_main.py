"""The `pyredis-sentinel` program."""

import sys

from .__main__ import run as run_node

USAGE = """Usage: pyredis-sentinel sentinel.conf [--name value ...]

Monitor standalone primaries and fail them over. The file must be writable. Options are redis.conf directives."""


def main() -> None:
    """Run a Sentinel until SIGTERM."""
    if sys.argv[1:2] in (["-h"], ["--help"]):
        print(USAGE)
    else:
        run_node([*sys.argv[1:], "--sentinel"])
