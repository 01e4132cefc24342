"""The shell's prompt, help, hints, completion and Ctrl-C handling."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from prompt_toolkit.application import create_app_session
from prompt_toolkit.document import Document
from prompt_toolkit.history import InMemoryHistory
from prompt_toolkit.input import PipeInput, create_pipe_input
from prompt_toolkit.output import DummyOutput
from pyredis_cluster.admin.connections import Access
from pyredis_cluster.admin.plan import Address
from pyredis_cluster.shell.docs import CommandDoc, read_docs
from pyredis_cluster.shell.loop import Shell
from pyredis_cluster.shell.prompt import CommandCompleter, LineEditor, hint, open_history
from pyredis_cluster.shell.session import Session

from tests.support.processes import Processes, ServerProcess


@pytest.fixture(scope="module")
def node(module_processes: Processes) -> ServerProcess:
    return module_processes.node()


@pytest.fixture
def session(node: ServerProcess) -> Iterator[Session]:
    with Session([Address("127.0.0.1", node.port)], Access()) as made:
        yield made


@pytest.fixture
def docs(session: Session) -> dict[str, CommandDoc]:
    return read_docs(session)


@pytest.fixture
def keys() -> Iterator[PipeInput]:
    """Yield a pipe that simulates terminal input."""
    with create_pipe_input() as typed, create_app_session(input=typed, output=DummyOutput()):
        yield typed


def test_the_prompt_shows_node_database_and_transaction(session: Session, node: ServerProcess) -> None:
    shell = Shell(session, formatted=True)
    shell.run_line(b"select 3")
    shell.run_line(b"multi")
    assert shell.prompt == f"127.0.0.1:{node.port}[3](TX)> "
    shell.run_line(b"discard")
    assert shell.prompt == f"127.0.0.1:{node.port}[3]> "


def test_lines_are_run_repeated_and_refused(session: Session, capsys: pytest.CaptureFixture[str]) -> None:
    shell = Shell(session, formatted=True)
    shell.run_lines([b'set "a b" 1\n', b"\n", b"3 incr 'a b'\n", b'get "a b\n', b"exit\n", b"incr never\n"])
    assert capsys.readouterr().out.splitlines() == ["OK", *(f"(integer) {n}" for n in (2, 3, 4)), "Invalid argument(s)"]
    assert shell.failures == 1


def test_piped_input_ends_with_a_lost_transaction(session: Session, node: ServerProcess) -> None:
    def lines() -> Iterator[bytes]:
        yield b"watch guarded"
        session.ask(session.address, [b"CLIENT", b"KILL", b"TYPE", b"normal"])
        yield from (b"multi", b"set guarded mine", b"exec")

    Shell(session, formatted=False).run_lines(lines())
    assert session.run([b"EXISTS", b"guarded"]).data == b"0"


def test_syntax_lines_match_redis(docs: dict[str, CommandDoc]) -> None:
    assert docs["ZADD"].syntax == "key [NX | XX] [GT | LT] [CH] [INCR] score member [score member ...]"
    assert docs["CONFIG GET"].syntax == "parameter [parameter ...]"
    assert "CONFIG" not in docs


@pytest.mark.parametrize(
    ("line", "rest"),
    [
        ("get", " key"),
        ("get ", "key"),
        ("get k", ""),
        ("lrange l ", "start stop"),
        ("config get ", "parameter [parameter ...]"),
        ("nonsense ", ""),
        ("", ""),
    ],
)
def test_hint_shows_the_remaining_arguments(docs: dict[str, CommandDoc], line: str, rest: str) -> None:
    assert hint(docs, line) == rest


def test_names_are_completed_in_the_case_that_is_typed(docs: dict[str, CommandDoc]) -> None:
    def completions(text: str) -> list[str]:
        from prompt_toolkit.completion import CompleteEvent

        return [each.text for each in CommandCompleter(docs).get_completions(Document(text), CompleteEvent())]

    assert completions("getr") == ["getrange"]
    assert completions("CONFIG RE") == ["CONFIG RESETSTAT", "CONFIG REWRITE"]
    assert completions("get k") == []


def test_help_explains_a_command_and_lists_a_group(
    session: Session, docs: dict[str, CommandDoc], capsys: pytest.CaptureFixture[str]
) -> None:
    shell = Shell(session, formatted=True)
    shell.run_lines([b"help getrange", b"help @transactions", b"help nonsense", b"help"])
    output = capsys.readouterr().out
    for text in ("GETRANGE key start end", "summary: ", "WATCH key [key ...]", "No help for 'nonsense'", "@string"):
        assert text in output


def test_ctrl_c_clears_the_line_or_exits_on_an_empty_one(docs: dict[str, CommandDoc], keys: PipeInput) -> None:
    editor = LineEditor(docs, InMemoryHistory())
    keys.send_text("set a\x03get\tx\r")
    assert editor.read("> ").endswith("x")
    keys.send_text("\x03")
    with pytest.raises(EOFError):
        editor.read("> ")


def test_ctrl_c_interrupts_a_blocked_command_but_not_the_shell(
    session: Session, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    lines = iter(["blpop nobody 0", "ping", "exit"])
    run = session.run

    def interrupted(args: list[bytes]) -> object:
        if args[0] == b"blpop":
            raise KeyboardInterrupt
        return run(args)

    monkeypatch.setattr(Session, "run", lambda _self, args: interrupted(args))
    Shell(session, formatted=True).run_prompt(lambda _prompt: next(lines))
    assert capsys.readouterr().out.split() == ["PONG"]


def test_lines_with_passwords_are_not_saved(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    history = open_history()
    for line in ("get a", "AUTH secret", "hello 3 auth me secret", "config set requirepass secret", "config get port"):
        history.append_string(line)
    for line in ('"AUTH" secret', "2 auth secret", "config set cluster-secret x", 'auth "secret'):
        history.append_string(line)
    (path,) = (tmp_path / "pyredis-cluster").iterdir()
    assert "secret" not in path.read_text()
    assert "config get port" in path.read_text()
    assert path.stat().st_mode & 0o077 == 0
