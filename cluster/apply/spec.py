"""The description of a cluster, and its file. Errors name the key, and never quote a secret."""

from __future__ import annotations

import os
import re
import tomllib
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from hashlib import sha256
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

from pyredis_cluster.gossip.model.slots import SLOT_COUNT
from pyredis_cluster.node.cluster.catalog.model import USERS
from pyredis_cluster.node.cluster.catalog.settings import check_limits
from pyredis_cluster.node.config.config import Config
from pyredis_cluster.node.protocol.errors import CommandError

from ..admin.catalog import REBALANCING, RECEIPT
from ..admin.durability import DURABILITIES, MIN_REPLICAS, Durability, sync_settings
from ..admin.plan import Address
from ..admin.settings import canonical_name
from ..errors import PlanError

_T = TypeVar("_T")
_TYPE_NAMES = {int: "an integer", str: "a string", list: "an array", dict: "a table"}


class Revision(NamedTuple):
    """Identifies the content of a file and its secrets. `changed_s` is the Unix time of their last change."""

    digest: str
    changed_s: float


@dataclass(frozen=True)
class ClusterSpec:
    """What a cluster should be.

    Attributes:
        replicas: The number per shard.
        durability: None leaves the mode as it is.
        entries: The users and settings, as CATALOG SET takes them.
        revision: None if it is not from a file. Its entries are then only defaults.
        keeps_spares: Whether the nodes that no shard needs stay empty, instead of being additional replicas.
        max_bytes_per_s: The limit for slot migrations, or 0.
    """

    shards: int
    replicas: int
    nodes: tuple[Address, ...]
    durability: Durability | None = None
    entries: Mapping[str, str] = field(default_factory=dict, repr=False)
    revision: Revision | None = None
    keeps_spares: bool = True
    max_bytes_per_s: int = 0


def digest_of(value: object) -> str:
    return sha256(repr(value).encode()).hexdigest()[:16]


def read_spec(path: Path) -> ClusterSpec:
    """Read a cluster.toml and the secrets that it names, or raise PlanError."""
    try:
        return _Reader(path).read()
    except OSError as error:
        raise PlanError(f"cannot read {path}: {error.strerror}") from None
    except (ValueError, PlanError) as error:
        raise PlanError(f"{path}: {error}") from None


def _require(key: str, value: object, kind: type[_T]) -> _T:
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
        except (PlanError, UnicodeError):
            raise PlanError(f"nodes[{index}]: expected HOST:PORT") from None
        if address in nodes:
            raise PlanError(f"nodes[{index}]: {address} is listed twice")
        nodes.append(address)
    if len(nodes) < needed:
        raise PlanError(f"nodes: these shards and replicas need {needed}, but it lists {len(nodes)}")
    return tuple(nodes)


class _Reader:
    def __init__(self, path: Path) -> None:
        self._path = path
        self._changed_s = 0.0

    def read(self) -> ClusterSpec:
        file = tomllib.loads(self._read_text(self._path))
        _reject_unknown("", file, ("shards", "replicas", "nodes", "durability", "settings", "users"))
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
        if int(entries.get(MIN_REPLICAS, 0)) > replicas:
            raise PlanError(f"settings.{MIN_REPLICAS}: with more than `replicas`, all writes would fail")
        if "users" in file:
            users = _require("users", file["users"], dict)
            if "default" in users and "requirepass" in entries:
                raise PlanError("settings.requirepass: it would override users.default. Keep one of them")
            entries[USERS] = "\n".join(self._parse_user(name, users[name]) for name in sorted(users))
        digest = digest_of((shards, replicas, [*map(str, nodes)], durability, sorted(entries.items())))
        return ClusterSpec(shards, replicas, nodes, durability, entries, Revision(digest, self._changed_s))

    def _parse_settings(self, table: Mapping[str, Any], node_count: int) -> dict[str, str]:
        settings, config = dict[str, str](), Config()
        for given, value in table.items():
            key, name = f"settings.{given}", canonical_name(given)
            if name in (*settings, RECEIPT, REBALANCING):
                raise PlanError(f"{key}: it is repeated, or reserved")
            if name == "cluster-durability":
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
                    secret = self._read_text(self._path.parent / source).rstrip("\r\n")
                except (OSError, ValueError) as error:
                    raise PlanError(f"{key}: cannot read {source}: {getattr(error, 'strerror', 'not UTF-8')}") from None
            case _:
                raise PlanError(f'{key}: expected a string, {{ file = "PATH" }} or {{ env = "NAME" }}')
        if not secret:  # An empty password would let everyone in.
            raise PlanError(f"{key}: {source} is empty or not set")
        return secret

    def _read_text(self, path: Path) -> str:
        with path.open(encoding="utf-8") as file:
            self._changed_s = max(self._changed_s, os.fstat(file.fileno()).st_ctime)
            return file.read()
