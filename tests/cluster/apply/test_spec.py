"""Reading cluster.toml."""

from pathlib import Path

import pytest
from pyredis_cluster.apply.spec import read_contact, read_spec
from pyredis_cluster.errors import PlanError

BASE = {"name": '"shop"', "shards": "1", "replicas": "1", "nodes": '["a:1", "[::1]:2"]'}


def write(directory: Path, values: dict[str, str]) -> Path:
    (path := directory / "cluster.toml").write_text("".join(f"{k} = {v}\n" for k, v in (BASE | values).items() if v))
    return path


@pytest.mark.parametrize(
    ("key", "values"),
    [
        ("name", ["", "1", '""', '"a b"']),
        ("settings.cluster-name", ['"other"']),
        ("shards", ["", "0", "true", '"3"', "1.5", "20000"]),
        ("replicas", ["", "-1"]),
        ("shard", ["1"]),
        ("nodes", ["", '"a:1"', '["a:1"]', '["a:1", "a:1"]', '["a:1", 2]', '["a:1", "u:SECRET@b:1"]', '["a..b:1"]']),
        ("durability", ['"strong"', "[]"]),
        ("settings", ["1"]),
        ("settings.maxmemory", ['"much"', "[]", "{}"]),
        ("settings.maxclients", ["1"]),
        ("settings.port", ["1"]),
        ("settings.users", ['"user x"']),
        ("settings.min-sync-replicas", ["2"]),
        ("settings.cluster-durability", ['"sync"']),
        ("users.app", ["1", "{}"]),
        ("users.app", [f'{{ password = "SECRET", rules = "{rule}" }}' for rule in ("NOPASS", "resetpass", "reset")]),
        ("users.app.pasword", ['"SECRET"']),
        ("users.app.password", ['""', '"SECRET nopass"', '{ env = "UNSET" }', '{ file = "missing" }', "1"]),
    ],
)
def test_error_names_the_key_and_no_secret(tmp_path: Path, key: str, values: list[str]) -> None:
    for value in values:
        with pytest.raises(PlanError, match=f"cluster.toml: {key}") as raised:
            read_spec(write(tmp_path, {key: value}))
        assert "SECRET" not in str(raised.value)


def test_secrets_are_read_but_not_stored_with_the_layout(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PASSWORD", "one")
    (tmp_path / "secret").write_text("two\n")
    values = {
        "settings": '{ requirepass = { env = "PASSWORD" }, appendonly = true }',
        "users.app": '{ password = { file = "secret" }, rules = "~* +get" }',
    }
    spec = read_spec(write(tmp_path, values))
    assert spec.entries == {"requirepass": "one", "appendonly": "yes", "users": "user app >two on ~* +get"}
    assert "two" not in spec.encode()


def test_byte_order_mark_is_part_of_neither_the_file_nor_a_password(tmp_path: Path) -> None:
    (tmp_path / "secret").write_text("example\r\n", "utf-8-sig")
    path = write(tmp_path, {"settings": '{ requirepass = { file = "secret" } }'})
    path.write_text(path.read_text(), "utf-8-sig")
    assert read_spec(path).entries == {"requirepass": "example"}


def test_watcher_reads_only_what_it_needs_to_log_in(tmp_path: Path) -> None:
    values = {"shards": "0", "settings.maxmemory": '"much"', "users.app.password": '{ file = "missing" }'}
    contact = read_contact(write(tmp_path, values | {"users.admin": '{ password = "one", rules = "" }'}), "admin")
    assert (contact.name, len(contact.nodes), contact.password) == ("shop", 2, "one")
