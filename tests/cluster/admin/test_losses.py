"""The check before destructive steps."""

import click
import pytest
from click.testing import CliRunner
from pyredis_cluster.admin.losses import Loss, LossRefused, Risk, require_allowed
from pyredis_cluster.cli.options import allow_options


@pytest.mark.parametrize("given", Risk)
@pytest.mark.parametrize("needed", Risk)
def test_only_the_flag_that_names_a_loss_allows_it(needed, given):
    @click.command()
    @allow_options(*Risk)
    def command(allowed):
        require_allowed([Loss(needed, "it would be lost", "Copy it")], allowed)

    error = CliRunner().invoke(command, [given.flag]).exception
    if given is needed:
        assert error is None
    else:
        assert isinstance(error, LossRefused)
        assert str(error) == f"it would be lost. Copy it, or use {needed.flag} to proceed anyway."
