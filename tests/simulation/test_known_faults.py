"""One history for each entry of tests/simulator/nodes/known_faults.py. A test that passes has to lose its mark."""

from collections.abc import Callable
from functools import wraps

import pytest

from tests.simulator.nodes.known_faults import KNOWN_FAULTS
from tests.support.simulated import Test

pytestmark = pytest.mark.exhaustive  # The default tier has no place for a test that does not pass.


class ExpectedFailureError(Exception):
    """A script has failed as its known fault explains."""


def known(name: str, symptom: str) -> Callable[[Test], Test]:
    """Expect a `simulated` test to fail with this text. Passing is an error, and so is any other failure."""

    def decorate(test: Test) -> Test:
        @wraps(test)
        def run(**arguments: object) -> None:
            try:
                test(**arguments)
            except pytest.fail.Exception as failure:
                # The message is a traceback, which also quotes the source.
                if any(symptom in line for line in failure.msg.splitlines() if not line.startswith(" ")):
                    raise ExpectedFailureError(symptom) from None
                raise

        run.__wrapped__ = test.__wrapped__  # This is how the other interpreter finds the script.
        reason = f"{name}: {KNOWN_FAULTS[name].summary}"
        return pytest.mark.xfail(reason=reason, raises=ExpectedFailureError, strict=True)(run)

    return decorate
