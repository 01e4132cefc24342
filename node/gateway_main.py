"""The `pyredis-gateway` program, for hosts without a node."""

import re
import sys
from itertools import takewhile

from .__main__ import run as run_node

USAGE = """Usage: pyredis-gateway HOST:PORT [HOST:PORT ...] [--port 6379] [--name value ...]

Serve the cluster with these nodes as a single Redis server. Other options are redis.conf directives."""


def main(argv: list[str] | None = None) -> None:
    """Relay clients to the cluster until SIGTERM."""
    arguments = sys.argv[1:] if argv is None else argv
    nodes = [*takewhile(lambda argument: not argument.startswith("-"), arguments)]
    if not nodes:
        print(USAGE, file=sys.stdout if arguments[:1] in (["-h"], ["--help"]) else sys.stderr)
        sys.exit(0 if arguments[:1] in (["-h"], ["--help"]) else 1)
    rest = [re.sub(r"^--port(?==|$)", "--gateway-port", argument) for argument in arguments[len(nodes) :]]
    run_node(["--port", "0", "--gateway-port", "6379", "--save", "", "--gateway-nodes", *nodes, *rest])
