"""Hand-written histories for the tests of the checkers."""

from itertools import count
from typing import Any

from pyredis_cluster.chaos.history import Operation, Outcome

KEY = "key"
_ids = count(1)


def op(model: str, time_s: float | tuple[float, float], function: str, *args: Any, **fields: Any) -> Operation:
    """Return an operation, successful by default. Given a single time, it takes half a second."""
    start_s, end_s = time_s if isinstance(time_s, tuple) else (time_s, time_s + 0.5)
    defaults = {"id": next(_ids), "client": "client", "key": KEY, "outcome": Outcome.OK}
    return Operation(model=model, function=function, args=args, start_s=start_s, end_s=end_s, **defaults | fields)
