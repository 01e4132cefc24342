"""LOLWUT: draw the Rule 30 cellular automaton and report the server's version (Redis: lolwut.c)."""

from ...execution.client import Client
from ...execution.command import command
from ...protocol.arguments.numbers import parse_integer, parse_integer_between
from ...version import REDIS_VERSION, VERSION

WIDTH_MAX = 512
HEIGHT_MAX = 256
RULE = 30


def _size(limit: int, default: int, args: list[bytes]) -> int:
    return parse_integer_between(args[0], 1, limit) if args else default


def draw(width: int, height: int) -> str:
    """Draw `height` generations of the automaton, starting from a single cell."""
    cells = 1 << width // 2
    lines = []
    for _ in range(height):
        lines.append(f"{cells:0{width}b}".replace("0", " ").replace("1", "█").rstrip())
        wide = cells << 1
        cells = sum((RULE >> (wide >> column & 7) & 1) << column for column in range(width))
    return "\n".join(lines)


@command("lolwut", arity=-1, flags="readonly fast", since="5.0.0", group="server")
def lolwut(client: Client, args: list[bytes]) -> bytes:
    """LOLWUT [VERSION version [columns [lines]]] -> text

    Displays computer art and the server's version.
    Complexity: O(N) where N is the number of characters
    """
    sizes = args[1:]
    if sizes and sizes[0].upper() == b"VERSION":
        if len(sizes) > 1:
            parse_integer(sizes[1])
        sizes = sizes[2:]
    text = draw(_size(WIDTH_MAX, 61, sizes), _size(HEIGHT_MAX, 24, sizes[1:]))
    versions = f"Redis ver. {REDIS_VERSION} (pyredis-cluster {VERSION})"
    return client.resp.verbatim(f"{text}\n\n{versions}\n".encode())
