"""The one check before every destructive step of the tools.

A step lists what it would lose, and passes that list to `require_allowed` before it changes anything. Only the flag
that names a loss allows the loss. `--yes` does not, because scripts always pass it.
"""

from collections.abc import Collection, Iterable
from enum import Enum
from typing import NamedTuple

from ..errors import PlanError


class Risk(Enum):
    """A kind of loss, with the flag that allows it and that flag's help."""

    DATA = "--allow-data-loss", "Proceed even if acknowledged writes could be lost."
    EVICTION = "--allow-eviction", "Proceed even if the keys would not fit into memory."
    MAJORITY = "--allow-majority-loss", "Proceed even if the cluster would give up the majority of its members."
    BACKUP = "--allow-backup-loss", "Proceed even if the last good backup would be deleted."
    REVOCATION = "--allow-revoked-logins", "Proceed even if a revoked user, password or permission would work again."

    def __init__(self, flag: str, help_text: str) -> None:
        self.flag = flag
        self.help_text = help_text


class Loss(NamedTuple):
    """What a step would lose, and how to avoid that. Neither text ends with a period."""

    risk: Risk
    description: str
    remedy: str = ""

    def __str__(self) -> str:
        advice = f"{self.remedy}, or use" if self.remedy else "Use"
        return f"{self.description}. {advice} {self.risk.flag} to proceed anyway."


class LossRefused(PlanError):
    """A step was not taken, because the operator has not allowed what it would lose."""


def require_allowed(losses: Iterable[Loss], allowed: Collection[Risk]) -> None:
    """Raise LossRefused unless every loss is allowed. The message has the first loss of each other kind."""
    refused: dict[Risk, Loss] = {}
    for loss in losses:
        if loss.risk not in allowed:
            refused.setdefault(loss.risk, loss)
    if refused:
        raise LossRefused("\n".join(map(str, refused.values())))
