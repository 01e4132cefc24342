"""Loading and unloading modules, and their directives."""

from pathlib import Path

import pytest
from pyredis_cluster.node.config.config import Config, ConfigFileError
from pyredis_cluster.node.config.table import REDIS_MODULE_NAMES
from pyredis_cluster.node.main import create_server
from pyredis_cluster.node.server.data_node import DataNode

from tests.node.modules.conftest import SAMPLE
from tests.support.node import Node

ECHO = """
from pyredis_cluster.modules import Context, Module, WritableKey

module = Module("echo")
WORD = module.directive("echo.word", "{word}")

@module.command("{command}")
def say(context: Context, key: WritableKey) -> str:
    return WORD.value
"""


def write_module(path: Path, word: str = "one", command: str = "echo.say") -> str:
    path.write_text(ECHO.format(word=word, command=command))
    return str(path)


def start(tmp_path: Path, text: str) -> DataNode:
    (tmp_path / "redis.conf").write_text(text)
    config = Config()
    config.load_args([str(tmp_path / "redis.conf")])
    server = create_server(config)
    Node.pollers.append(server.reactor._poller)
    return server


@pytest.mark.parametrize("request_", ["LOAD x.py", "LOADEX x.py", "UNLOAD sample"])
def test_module_commands_are_off_by_default(request_: str) -> None:
    assert Node().error("MODULE", *request_.split()).startswith("ERR MODULE command not allowed")


def test_loaded_module_is_listed(node: Node) -> None:
    assert [b"name", b"sample", b"ver", 3, b"path", SAMPLE.encode(), b"args", []] in node.ask("MODULE", "LIST")
    assert b"module:name=sample,ver=3," in node.ask("INFO", "modules")
    assert b"sample.info|touch" in node.ask("COMMAND", "LIST", "FILTERBY", "MODULE", "sample")


def test_command_follows_loading_and_unloading(node: Node, tmp_path: Path) -> None:
    before = node.ask("COMMAND")
    node.ask("MODULE", "LOAD", write_module(tmp_path / "echo.py"))
    assert len(node.ask("COMMAND")) > len(before)
    node.ask("MODULE", "UNLOAD", "echo")
    assert node.ask("COMMAND") == before


def test_unloading_and_loading_again_runs_the_new_code(node: Node, tmp_path: Path) -> None:
    assert node.ask("MODULE", "LOAD", write_module(tmp_path / "json.py")) == b"OK"
    assert node.ask("ECHO.SAY", "k") == b"one"
    assert node.ask("MODULE", "UNLOAD", "echo") == b"OK"
    assert node.error("ECHO.SAY", "k").startswith("ERR unknown command")
    assert node.ask("CONFIG", "GET", "echo.*") == []
    assert node.ask("MODULE", "LOAD", write_module(tmp_path / "json.py", "three")) == b"OK"
    assert node.ask("ECHO.SAY", "k") == b"three"


def test_unloading_aborts_transactions_that_have_queued_its_commands(node: Node, tmp_path: Path) -> None:
    node.ask("MODULE", "LOAD", write_module(tmp_path / "echo.py"))
    clients = [node.connect(), node.connect()]
    for client, name in zip(clients, ("ECHO.SAY", "GET"), strict=True):
        node.server.clients[client.id] = client
        node.ask("MULTI", client=client)
        node.ask(name, "k", client=client)
    node.ask("MODULE", "UNLOAD", "echo")
    assert node.error("EXEC", client=clients[0]).startswith("EXECABORT")
    assert node.ask("EXEC", client=clients[1]) == [None]


def test_module_in_a_package_imports_its_siblings(node: Node, tmp_path: Path) -> None:
    (package := tmp_path / "modules_test_package").mkdir()
    (package / "__init__.py").write_text("")
    write_module(package / "commands.py")
    (package / "main.py").write_text("from .commands import module")
    assert node.ask("MODULE", "LOADEX", str(package / "main.py"), "CONFIG", "echo.word", "two") == b"OK"
    assert node.ask("ECHO.SAY", "k") == b"two"


@pytest.mark.parametrize(
    ("rules", "is_allowed"),
    [("+@all -get", True), ("+@all -@write", False), ("+@write", True), ("+@read", False), ("+@all", True)],
)
def test_existing_rules_apply_to_new_commands(node: Node, tmp_path: Path, rules: str, is_allowed: bool) -> None:
    node.ask("ACL", "SETUSER", "user", "on", "nopass", "~*", "&*", *rules.split())
    client = node.connect()
    node.ask("AUTH", "user", "", client=client)
    before = node.ask("ACL", "LIST")
    node.ask("MODULE", "LOAD", write_module(tmp_path / "echo.py"))
    assert (node.ask("ECHO.SAY", "k", client=client) == b"one") is is_allowed
    assert node.ask("ACL", "LIST") == before


def test_module_that_is_in_use_cannot_be_unloaded(node: Node, tmp_path: Path) -> None:
    assert "data types" in node.error("MODULE", "UNLOAD", "sample")
    assert "no such module" in node.error("MODULE", "UNLOAD", "other")
    node.ask("MODULE", "LOAD", write_module(tmp_path / "echo.py"))
    for rule in ("+echo.say", "+@echo", "-@ECHO", "(+@echo)"):
        node.ask("ACL", "SETUSER", "user", "reset", rule)
        assert "ACL users" in node.error("MODULE", "UNLOAD", "echo")
    node.ask("ACL", "SETUSER", "user", "reset", "+@write")
    assert node.ask("MODULE", "UNLOAD", "echo") == b"OK"


@pytest.mark.parametrize(
    ("code", "settings", "reason"),
    [
        ("raise SystemExit(3)", "", "SystemExit: 3"),
        ("def", "", "SyntaxError"),
        ("module = 1", "", "no global variable `module`"),
        (ECHO.format(word="", command="get"), "", "the command get exists already"),
        (ECHO.format(word="", command="config say"), "", "the command config|say exists already"),
        (ECHO.format(word="", command="say").replace('"echo"', '"Sample"'), "", "is loaded already"),
        (ECHO.format(word="", command="say").replace("echo.word", "sample.limit"), "", "sample.limit exists already"),
        (ECHO.format(word="", command="say"), "CONFIG maxmemory 1", "has no directive maxmemory"),
    ],
)
def test_failed_load_changes_nothing(node: Node, tmp_path: Path, code: str, settings: str, reason: str) -> None:
    def describe() -> list[object]:
        return [node.ask("MODULE", "LIST"), node.ask("COMMAND", "LIST"), node.ask("CONFIG", "GET", "*")]

    before = describe()
    (path := tmp_path / "broken.py").write_text(code)
    assert reason in node.error("MODULE", "LOADEX", str(path), *settings.split())
    assert describe() == before
    assert node.ask("MODULE", "LOAD", write_module(path)) == b"OK"


def test_directive_is_validated_and_reaches_the_module(node: Node) -> None:
    assert "between 1 and" in node.error("CONFIG", "SET", "sample.greeting", "no", "sample.limit", 0)
    assert node.ask("SAMPLE.INFO", "SETTINGS") == [b"limit", 1000, b"greeting", b"hello"]
    node.ask("CONFIG", "SET", "sample.limit", 5)
    assert node.ask("SAMPLE.INFO", "SETTINGS")[1] == 5


def test_config_file_may_use_a_module_before_it_is_loaded(tmp_path: Path) -> None:
    lines = [
        "sample.limit 7",
        "user u on +tally.get +@sample",
        "rename-command tally.del forget",
        f"loadmodule {SAMPLE!r}",
    ]
    server = start(tmp_path, "\n".join(lines))
    assert server.config.get("sample.limit") == {"sample.limit": "7"}
    assert server.table.get(b"forget") is not None


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("sample.limit 7", "No loaded module has this directive"),
        (f"loadmodule {SAMPLE!r}\nsample.limit 0", "at line 2.*between 1 and"),
        (f"loadmodule {SAMPLE!r} argument", "Modules take no arguments"),
        ("loadmodule no_such_package", "Can't load the module no_such_package: ModuleNotFoundError"),
        ("loadmodule /usr/lib/redis/modules/rejson.so", "only Python modules are supported"),
    ],
)
def test_invalid_configuration_prevents_startup(tmp_path: Path, text: str, reason: str) -> None:
    with pytest.raises(ConfigFileError, match=f"(?s){reason}"):
        start(tmp_path, text)


def test_built_in_directives_have_their_names_from_redis(tmp_path: Path) -> None:
    config = start(tmp_path, "".join(f"{name} 3\n" for name in REDIS_MODULE_NAMES)).config
    assert config.get("search-*") == dict.fromkeys(REDIS_MODULE_NAMES, "3")
    assert {*config.get(*REDIS_MODULE_NAMES.values()).values()} == {"3"}


def test_config_rewrite_saves_modules_and_their_directives(node: Node, tmp_path: Path) -> None:
    node.server.config.path = path = tmp_path / "rewritten.conf"
    node.ask("MODULE", "LOADEX", write_module(tmp_path / "echo.py"), "CONFIG", "echo.word", "two words")
    node.ask("CONFIG", "REWRITE")
    assert start(tmp_path, path.read_text()).config.get("echo.word") == {"echo.word": "two words"}
    node.ask("MODULE", "UNLOAD", "echo")
    node.ask("CONFIG", "REWRITE")
    assert [*start(tmp_path, path.read_text()).config.modules] == [SAMPLE]
