"""ACL files for a whole cluster: what they say, the commands that make it so on a node, and where nodes differ.

Law: no text here repeats a rule, for it may be a password.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from ..errors import OperatorError

DEFAULT_USER = "default"

UserLines = Mapping[str, bytes]
"""A node's users by name, each as ACL LIST has it."""


def read_users(content: bytes) -> dict[str, list[bytes]]:
    """read_users(b"user alice on ...") -> the rules by name. OperatorError names the line that is wrong."""
    users: dict[str, list[bytes]] = {}
    for number, line in enumerate(content.splitlines(), 1):
        words = line.split()
        if not words:
            continue
        if words[0] != b"user" or len(words) < 2:
            raise OperatorError(f"line {number}: a line is `user NAME RULE ...`")
        name = words[1].decode("utf-8", "surrogateescape")
        if name in users:
            raise OperatorError(f"line {number}: user {name} is there twice")
        users[name] = words[2:]
    return users


def user_lines(reply: Sequence[bytes]) -> dict[str, bytes]:
    """user_lines(reply to ACL LIST) -> UserLines."""
    return {line.split(b" ", 2)[1].decode("utf-8", "surrogateescape"): line for line in reply}


def changes(wanted: Mapping[str, list[bytes]], present: UserLines, operator: str) -> list[tuple[str | bytes, ...]]:
    """changes(wanted, present, the name we log in as) -> the commands that give a node these users, ours last.

    Users that aren't wanted go; the default user can't. OperatorError if we would shut ourselves out.
    """
    if operator not in wanted and operator != DEFAULT_USER:
        raise OperatorError(f"the file lacks the user {operator}, whom you log in as")
    names = sorted(wanted, key=lambda name: (name == operator, name))
    gone = sorted(set(present) - set(wanted) - {DEFAULT_USER})
    commands: list[tuple[str | bytes, ...]] = [("ACL", "DELUSER", *gone)] if gone else []
    return commands + [("ACL", "SETUSER", name, "reset", *wanted[name]) for name in names]


def differences(nodes: Mapping[str, UserLines]) -> list[str]:
    """differences({"127.0.0.1:7000": its users, ...}) -> a line for each user that isn't the same on all nodes."""
    found = []
    for name in sorted({name for users in nodes.values() for name in users}):
        by_line: dict[bytes | None, list[str]] = {}
        for address, users in nodes.items():
            by_line.setdefault(users.get(name), []).append(address)
        if len(by_line) > 1:
            ways = ["missing" if line is None else "not as before" if at else "so" for at, line in enumerate(by_line)]
            places = [f"{way} on {', '.join(group)}" for way, group in zip(ways, by_line.values(), strict=True)]
            found.append(f"{name}: {'; '.join(places)}")
    return found
