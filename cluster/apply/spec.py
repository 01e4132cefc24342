"""The description of a cluster, and its file. Errors name the key, and never quote a secret."""

import json
import os
import re
import tomllib
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

from pyredis_cluster.gossip.model.slots import SLOT_COUNT
from pyredis_cluster.node.cluster.catalog.model import USERS
from pyredis_cluster.node.cluster.catalog.settings import check_limits
from pyredis_cluster.node.config.config import Config
from pyredis_cluster.node.protocol.errors import CommandError
from pyredis_cluster.node.storage.codecs.versions import check_version

from ..admin.acl import find_password
from ..admin.catalog import APPLY_ENTRIES, NAME, SPEC
from ..admin.durability import DURABILITIES, MODE, REPLICA_MINIMUMS, Durability, sync_settings
from ..admin.plan import Address
from ..admin.settings import canonical_name
from ..errors import PlanError

_TYPE_NAMES = {int: "an integer", str: "a string", list: "an array", dict: "a table"}
_STORED_VERSION = 1
_STORED_FIELDS = ("shards", "replicas", "durability", "entry_names", "replica_minimums")


@dataclass(frozen=True)
class ClusterSpec:
    """What a cluster should be.

    Attributes:
        replicas: The number per shard.
        durability: None leaves the mode as it is. For a new cluster, the nodes' configuration then decides.
        entries: The users and settings, as CATALOG SET takes them.
        name: "" for the goal of `create` or `scale`, which is not stored.
        defaults: The settings that a new cluster gets unless its catalog has them. They are not stored.
        entry_names: The entries that the file has set. The next file withdraws those that it lacks.
        replica_minimums: The entries that make writes depend on replicas.
        keeps_spares: Whether the nodes that no shard needs stay empty, instead of being additional replicas.
        max_bytes_per_s: The limit for slot migrations, or 0.
    """

    shards: int
    replicas: int
    nodes: tuple[Address, ...]
    durability: Durability | None = None
    entries: Mapping[str, str] = field(default_factory=dict, repr=False)
    name: str = ""
    entry_names: Collection[str] = ()
    replica_minimums: Mapping[str, int] = field(default_factory=dict)
    keeps_spares: bool = True
    max_bytes_per_s: int = 0
    defaults: Mapping[str, str] = field(default_factory=dict)

    def encode(self) -> str:
        """Return the value of the catalog's `SPEC`. The name, the users and the settings are entries of their own."""
        fields = {key: getattr(self, key) for key in _STORED_FIELDS}
        return json.dumps({**fields, "version": _STORED_VERSION, "nodes": [*map(str, self.nodes)]}, sort_keys=True)

    @classmethod
    def find_stored(cls, catalog: Mapping[str, str]) -> ClusterSpec | None:
        """Return the desired state in a catalog, without `entries`, or None. A later format raises PlanError."""
        try:
            stored = {"version": 1, **json.loads(catalog[SPEC])}
            check_version(f"the catalog's {SPEC}", stored["version"], _STORED_VERSION, PlanError)
            fields = {key: stored[key] for key in _STORED_FIELDS}
            return cls(nodes=tuple(map(Address.parse, stored["nodes"])), name=catalog[NAME], **fields)
        except KeyError, ValueError, TypeError:
            return None


class Contact(NamedTuple):
    """All that a watcher takes from a file: how to find the cluster, and how to log in."""

    name: str
    nodes: tuple[Address, ...]
    password: str | None = None


def read_spec(path: Path) -> ClusterSpec:
    """Read a cluster.toml and the secrets that it names, or raise PlanError."""
    with _reading(path) as file:
        return _Parser(path.parent).parse_spec(file)


def read_contact(path: Path, user: str) -> Contact:
    """Read only the name, the nodes and one user's password, or raise PlanError."""
    with _reading(path) as file:
        return _Parser(path.parent).parse_contact(file, user)


@contextmanager
def _reading(path: Path) -> Iterator[dict[str, Any]]:
    try:
        yield tomllib.loads(path.read_text(encoding="utf-8-sig"))
    except OSError as error:
        raise PlanError(f"cannot read {path}: {error.strerror}") from None
    except (ValueError, PlanError) as error:
        raise PlanError(f"{path}: {error}") from None


def _require[T](key: str, value: object, kind: type[T]) -> T:
    if type(value) is not kind:
        raise PlanError(f"{key}: expected {_TYPE_NAMES[kind]}" + ", but it is missing" * (value is None))
    return value


def _reject_unknown(prefix: str, table: Mapping[str, object], known: Collection[str]) -> None:
    if unknown := table.keys() - known:
        raise PlanError(f"{prefix}{min(unknown)}: unknown key. Expected one of {', '.join(known)}")


def _parse_nodes(value: object, needed: int) -> tuple[Address, ...]:
    nodes: list[Address] = []
    for index, item in enumerate(_require("nodes", value, list)):
        text = _require(f"nodes[{index}]", item, str)
        try:
            address = Address.parse(text)
            address.host.encode("idna")
        except PlanError, UnicodeError:
            raise PlanError(f"nodes[{index}]: expected HOST:PORT") from None
        if address in nodes:
            raise PlanError(f"nodes[{index}]: {address} is listed twice")
        nodes.append(address)
    if len(nodes) < needed:
        raise PlanError(f"nodes: these shards and replicas need {needed}, but it lists {len(nodes)}")
    return tuple(nodes)


def _parse_name(value: object) -> str:
    if not re.fullmatch(r"[\w.-]{1,128}", name := _require("name", value, str), re.ASCII):
        raise PlanError("name: expected up to 128 letters, digits, dots, hyphens and underscores")
    return name


class _Parser:
    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def parse_contact(self, file: Mapping[str, Any], user: str) -> Contact:
        users, settings = (_require(key, file.get(key, {}), dict) for key in ("users", "settings"))
        logins = {name: value for name, value in settings.items() if name.lower() in ("requirepass", "masterauth")}
        entries = self._parse_settings(logins, node_count=0)
        entries[USERS] = self._parse_user(user, users[user]) if user in users else ""
        return Contact(_parse_name(file.get("name")), _parse_nodes(file.get("nodes"), 1), find_password(entries, user))

    def parse_spec(self, file: Mapping[str, Any]) -> ClusterSpec:
        _reject_unknown("", file, ("name", "shards", "replicas", "nodes", "durability", "settings", "users"))
        shards, replicas = (_require(key, file.get(key), int) for key in ("shards", "replicas"))
        if not 1 <= shards <= SLOT_COUNT:
            raise PlanError(f"shards: expected 1 to {SLOT_COUNT}, not {shards}")
        if replicas < 0:
            raise PlanError(f"replicas: expected 0 or more, not {replicas}")
        nodes = _parse_nodes(file.get("nodes"), shards * (1 + replicas))
        if (durability := file.get("durability")) not in (None, *DURABILITIES):
            raise PlanError('durability: expected "async" or "sync"')

        entries = sync_settings(replicas) if durability == "sync" else {}
        entries |= self._parse_settings(_require("settings", file.get("settings", {}), dict), len(nodes))
        minimums = {name: int(entries[name]) for name in REPLICA_MINIMUMS if name in entries}
        for name, count in minimums.items():
            if count > replicas:
                raise PlanError(f"settings.{name}: with more than `replicas`, all writes would fail")
        if "users" in file:
            users = _require("users", file["users"], dict)
            if "default" in users and "requirepass" in entries:
                raise PlanError("settings.requirepass: it would override users.default. Keep one of them")
            entries[USERS] = "\n".join(self._parse_user(name, users[name]) for name in sorted(users))
        name = _parse_name(file.get("name"))
        return ClusterSpec(
            shards,
            replicas,
            nodes,
            durability,
            entries,
            name=name,
            entry_names=sorted(entries),
            replica_minimums=minimums,
        )

    def _parse_settings(self, table: Mapping[str, Any], node_count: int) -> dict[str, str]:
        settings, config = dict[str, str](), Config()
        for given, value in table.items():
            key, name = f"settings.{given}", canonical_name(given)
            if name in (*settings, *APPLY_ENTRIES):
                raise PlanError(f"{key}: it is repeated, or reserved")
            if name == MODE:
                raise PlanError(f"{key}: use `durability` at the top of the file")
            if isinstance(value, bool):
                value = "yes" if value else "no"
            settings[name] = str(value) if isinstance(value, int | float) else self._resolve(key, value)
            try:
                if "." not in name:  # Only the nodes know the settings of their modules.
                    check_limits(config.parse_shared({name: settings[name]}), node_count)
            except CommandError as error:
                raise PlanError(f"{key}: {error.message.removeprefix('ERR ')}") from None
        return settings

    def _parse_user(self, name: str, value: object) -> str:
        key = f"users.{name}"
        _reject_unknown(f"{key}.", user := _require(key, value, dict), ("password", "rules"))
        words = {key: name}
        if "password" in user:
            words[f"{key}.password"] = self._resolve(f"{key}.password", user["password"])
        for where, word in words.items():
            if not re.fullmatch(r"[^\s\0]+", word):
                raise PlanError(f"{where}: it must not be empty or contain whitespace")
        rules = _require(f"{key}.rules", user.get("rules"), str).split()
        if "password" in user and (clearing := {"nopass", "resetpass", "reset"} & {*map(str.lower, rules)}):
            raise PlanError(f"{key}.rules: `{min(clearing)}` would discard the user's password")
        return " ".join(["user", " >".join(words.values()), "on", *rules])

    def _resolve(self, key: str, value: object) -> str:
        """Return a string, or the secret that a table refers to."""
        match value:
            case str():
                return value
            case {"env": str(source), **others} if not others:
                secret = os.environ.get(source)
            case {"file": str(source), **others} if not others:
                try:
                    secret = (self._directory / source).read_text(encoding="utf-8-sig").rstrip("\r\n")
                except (OSError, ValueError) as error:
                    raise PlanError(f"{key}: cannot read {source}: {getattr(error, 'strerror', 'not UTF-8')}") from None
            case _:
                raise PlanError(f'{key}: expected a string, {{ file = "PATH" }} or {{ env = "NAME" }}')
        if not secret:  # An empty password would let everyone in.
            raise PlanError(f"{key}: {source} is empty or not set")
        return secret
