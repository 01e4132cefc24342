"""The faults of the product that random seeds find, and that are not fixed yet.

Any change to the code changes what a seed does, so a fault is recognized by its symptoms and not by a seed. The checks
know nothing of this list: such a run still ends with its violation. Each entry has a script in
tests/simulation/test_known_faults.py that is expected to fail. Once it passes, delete the entry and keep the script.
"""

import re
from collections.abc import Callable
from typing import NamedTuple

from .run import Result
from .settings import Settings


class KnownFault(NamedTuple):
    """How to recognize one fault. Keep the patterns narrow, because a run that matches them counts as explained.

    Attributes:
        applies: Selects the seeds whose configuration can have the fault.
        violation: A pattern for the start of the violation.
        history: A pattern that must occur in the timeline of the last episode. Its dots also match line breaks.
    """

    summary: str
    applies: Callable[[Settings], object]
    violation: str
    history: str

    def explains(self, settings: Settings, result: Result) -> bool:
        episode = "\n".join(result.timeline).rpartition("[episode ")[2]
        is_similar = self.applies(settings) and re.match(self.violation, result.violation)
        return bool(is_similar and re.search(self.history, episode, re.DOTALL))


KNOWN_FAULTS: dict[str, KnownFault] = {}


def recognize(settings: Settings, result: Result) -> str | None:
    """Return the name of the known fault that has ended a run, if any."""
    return next((name for name, fault in KNOWN_FAULTS.items() if fault.explains(settings, result)), None)
