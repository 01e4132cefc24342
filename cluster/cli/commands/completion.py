"""The `completion` command."""

import click
from click.shell_completion import get_completion_class

from ..._util.invocation import PROGRAM

COMPLETION_VARIABLE = "_PYREDIS_CLUSTER_COMPLETE"


@click.command()
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
@click.pass_context
def completion(ctx: click.Context, shell: str) -> None:
    """Print a script that sets up tab completion.

    For bash, add `eval "$(pyredis-cluster completion bash)"` to ~/.bashrc. For zsh, do the same in ~/.zshrc, after
    compinit. For fish, save the output as ~/.config/fish/completions/pyredis-cluster.fish.
    """
    completer = get_completion_class(shell)
    assert completer is not None
    click.echo(completer(ctx.find_root().command, {}, PROGRAM, COMPLETION_VARIABLE).source())
