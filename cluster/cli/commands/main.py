"""The root command of `pyredis-cluster`, which turns errors into messages and exit codes."""

import re
import sys
from itertools import chain
from typing import IO, Any

import click

from ..._util import interrupts
from ..._util.invocation import PROGRAM
from ..._util.terminal import prepare_streams
from ...errors import OperatorError
from ..options import Operator
from .acl import acl
from .apply import apply
from .backup import backup, restore
from .chaos import chaos
from .completion import COMPLETION_VARIABLE, completion
from .config import config
from .create import create
from .dashboard import dashboard
from .functions import functions
from .importing import diff, import_command
from .inspect import inspect
from .local import destroy, kill, list_command, logs, restart, start, stop
from .nodes import add_node_command, del_node_command, failover
from .reports import check, events, status
from .scale import scale
from .shell import call, open_command
from .slots import fix, rebalance, reshard
from .verify import verify

COMMANDS_BY_TASK: dict[str, tuple[click.Command, ...]] = {
    "Set up": (create, apply, config, acl, completion),
    "Work with data": (open_command, call, functions),
    "Monitor": (status, check, dashboard, events, logs),
    "Scale and repair": (scale, reshard, rebalance, add_node_command, del_node_command, failover, fix),
    "Back up and import": (backup, restore, inspect, import_command, diff),
    "Control local nodes": (list_command, start, stop, restart, kill, destroy),
    "Rehearse failures": (chaos, verify),
}
"""The sections of `--help`."""
_ALIASES = {"shell": "open", "cli": "open"}

_MAY_HOLD_PASSWORD = re.compile(r"pass|auth|secret|://.*@|^(--set=)?user=|^setuser$", re.IGNORECASE)


class Interrupted(click.ClickException):
    """Reports Ctrl-C with one line and the shell's conventional exit code."""

    exit_code = interrupts.INTERRUPTED_EXIT_CODE

    def __init__(self) -> None:
        super().__init__("Interrupted")

    def show(self, file: IO[Any] | None = None) -> None:
        # Start a new line after the ^C that the terminal echoed.
        click.echo(f"\n{self.message}", file=file or sys.stderr)


class OperatorGroup(click.Group):
    """A group that lists its commands by task, and prints OperatorError as a message."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(self.commands)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        return super().get_command(ctx, _ALIASES.get(cmd_name, cmd_name))

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(map(len, self.commands))
        for task, commands in COMMANDS_BY_TASK.items():
            with formatter.section(task):
                formatter.write_dl(
                    [(f"{each.name:{width}}", each.get_short_help_str(sys.maxsize)) for each in commands]
                )

    def invoke(self, ctx: click.Context) -> Any:
        try:
            with interrupts.raising():
                return super().invoke(ctx)
        except OperatorError as error:
            raise click.ClickException(str(error)) from error
        except click.NoSuchOption as error:
            if error.option_name in ("-p", "--port", "--host") and error.ctx:
                raise click.UsageError(
                    f"No such option: {error.option_name}.{_explain_address(error.ctx)}", error.ctx
                ) from None
            raise
        except KeyboardInterrupt:
            raise Interrupted from None


def _explain_address(ctx: click.Context) -> str:
    """Say how a command takes what redis-cli takes as -h and -p."""
    params = [each for each in ctx.command.params if "HOST:PORT" in (each.metavar or "") or "--port" in each.opts]
    ways = [each.opts[0] if isinstance(each, click.Option) else "an argument such as 127.0.0.1:7000" for each in params]
    return f" Use {' or '.join(ways)}." if ways else ""


@click.group(cls=OperatorGroup, context_settings={"help_option_names": ["-h", "--help"]})
@click.version_option(package_name="pyredis-cluster")
@click.pass_context
def cli(ctx: click.Context) -> None:
    """Create, inspect and manage Redis-compatible clusters."""
    ctx.ensure_object(Operator)


for _command in chain.from_iterable(COMMANDS_BY_TASK.values()):
    cli.add_command(_command)


def run() -> None:
    """Run the command line."""
    prepare_streams()
    _hide_passwords(sys.argv[1:])
    cli(complete_var=COMPLETION_VARIABLE)


def _hide_passwords(arguments: list[str]) -> None:
    """Remove the arguments from the process list if any may hold a password."""
    if any(map(_MAY_HOLD_PASSWORD.search, arguments)):
        from setproctitle import setproctitle

        setproctitle(f"{PROGRAM} {arguments[0] if arguments[0] in cli.commands else ''}")
