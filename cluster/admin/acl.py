"""Parse ACL files, apply them to a standalone server, and compare the users of different nodes.

Messages never quote a rule, because it may contain a password.
"""

import os
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from hashlib import sha256

from pyredis_cluster.node.cluster.catalog.model import USERS
from pyredis_cluster.node.execution.acl.file import read_lines

from ..errors import NodeRefused, OperatorError
from .connections import AdminConnection

DEFAULT_USER = "default"
_TRIAL_USER = "pyredis-cluster-trial"
"""A temporary user for validating rules."""

UserLines = Mapping[str, bytes]
"""A node's ACL LIST lines, by user name."""
Login = Mapping[str, str]
"""The values of `requirepass`, `masteruser` and `masterauth`."""


def read_login(connection: AdminConnection) -> Login | None:
    """Return the passwords that a new node needs in order to log in to this node and accept the same clients.

    Returns None if the connection's user may not read them.
    """
    names = ("requirepass", "masteruser", "masterauth")
    replies = connection.pipeline(("CONFIG", "GET", name) for name in names)
    if not all(isinstance(reply, list) and reply for reply in replies):
        return None
    login = {name: os.fsdecode(reply[1]) for name, reply in zip(names, replies, strict=True)}
    if connection.access.username == DEFAULT_USER:  # ACL SETUSER changes the password without changing `requirepass`.
        login["requirepass"] = connection.access.password or ""
    if login["masteruser"] in ("", DEFAULT_USER):
        login["masterauth"] = login["requirepass"] or login["masterauth"]
    return login


def read_users(content: bytes) -> dict[str, list[bytes]]:
    """Parse an ACL file into rules by user name, or raise OperatorError with the line number."""
    users: dict[str, list[bytes]] = {}
    for number, line in read_lines(content):
        words = line.split()
        if len(words) < 2 or words[0] != b"user":
            raise OperatorError(f"line {number}: expected `user NAME RULE ...`")
        name = words[1].decode("utf-8", "surrogateescape")
        if name in users:
            raise OperatorError(f"line {number}: duplicate user {name}")
        users[name] = words[2:]
    return users


def find_password(values: Mapping[str, str], user: str = DEFAULT_USER) -> str | None:
    """Return a user's password after a change of the catalog, "" for none, or None if it does not say."""
    password, masterauth = None, values.get("masterauth", "")
    for rule in map(os.fsdecode, read_users(os.fsencode(values.get(USERS, ""))).get(user, ())):
        if rule.startswith(">"):
            password = rule[1:]
        elif rule.lower() == "nopass":
            password = ""
        elif rule == f"#{sha256(os.fsencode(masterauth)).hexdigest()}":
            password = masterauth
    return values.get("requirepass", password) if user == DEFAULT_USER else password


def user_lines(reply: Sequence[bytes]) -> dict[str, bytes]:
    """Index an ACL LIST reply by user name."""
    return {line.split(b" ", 2)[1].decode("utf-8", "surrogateescape"): line for line in reply}


def plan_changes(wanted: Mapping[str, list[bytes]], present: UserLines, operator: str) -> list[tuple[str | bytes, ...]]:
    """Return the commands that give a node exactly the `wanted` users, and keep its default user.

    The user that we are logged in as, `operator`, is changed last.

    Raises:
        OperatorError: If that user would be deleted.
    """
    if operator not in wanted and operator != DEFAULT_USER:
        raise OperatorError(f"the file must include {operator}, the user that you are logged in as")
    names = sorted(wanted, key=lambda name: (name == operator, name))
    removed = sorted(set(present) - set(wanted) - {DEFAULT_USER})
    commands: list[tuple[str | bytes, ...]] = [("ACL", "DELUSER", *removed)] if removed else []
    return commands + [("ACL", "SETUSER", name, "reset", *wanted[name]) for name in names]


def list_users(connection: AdminConnection) -> dict[str, bytes]:
    return user_lines(connection.call("ACL", "LIST"))


def apply_users(connection: AdminConnection, wanted: Mapping[str, list[bytes]]) -> None:
    """Give a node the `wanted` users as in `plan_changes`, and save them so that they survive a restart."""
    _validate_rules(connection, wanted)
    for command in plan_changes(wanted, list_users(connection), connection.access.username):
        connection.call(*command)
    try:
        connection.call("ACL", "SAVE")
    except NodeRefused:  # It has no ACL file.
        connection.call("CONFIG", "REWRITE")
    else:
        if b"nopass" in wanted.get(DEFAULT_USER, ()):
            with suppress(NodeRefused):  # A `requirepass` that stayed in the file would keep the node from starting.
                connection.call("CONFIG", "REWRITE")


def _validate_rules(connection: AdminConnection, wanted: Mapping[str, list[bytes]]) -> None:
    try:
        for name, rules in wanted.items():
            try:
                connection.call("ACL", "SETUSER", _TRIAL_USER, "reset", *rules, "off")
            except NodeRefused as error:
                reason = re.sub(r" '[^+-].*':", ":", error.message)
                raise OperatorError(f"user {name}: {reason}") from None
    finally:
        connection.call("ACL", "DELUSER", _TRIAL_USER)


def describe_differences(nodes: Mapping[str, UserLines]) -> list[str]:
    """Describe each user that differs between nodes. `nodes` is keyed by address."""
    found = []
    for name in sorted({name for users in nodes.values() for name in users}):
        by_line: dict[bytes | None, list[str]] = {}
        for address, users in nodes.items():
            by_line.setdefault(users.get(name), []).append(address)
        if len(by_line) > 1:
            labels = ["missing" if line is None else f"variant {at + 1}" for at, line in enumerate(by_line)]
            places = [f"{label} on {', '.join(group)}" for label, group in zip(labels, by_line.values(), strict=True)]
            found.append(f"{name}: {'; '.join(places)}")
    return found
