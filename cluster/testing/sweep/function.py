"""The sweep without pytest."""

import inspect
from collections.abc import Callable
from typing import Any

from pyredis_cluster.node.host.system import HOST

from ..group import Lifecycle
from .block import FaultBlock
from .plan import Sweep, SweepOptions, SweepResult


class SweepFailed(AssertionError):
    """A test has failed under a fault. Its first exception is the `__cause__`.

    Attributes:
        result: The `SweepResult`.
    """

    result: SweepResult


def sweep_faults(test: Callable[[FaultBlock], object], *servers: Lifecycle, **options: Any) -> SweepResult:
    """Call a test without a fault, and then once for each fault at each command of its fault block.

    ```python
    def count_a_hit(faults):
        with redis.Redis.from_url(node.url) as client:
            with faults:
                client.pipeline().incr("hits").expire("hits", 60).execute()
            assert client.ttl("hits") != -1

    with LocalNode() as node:
        print(sweep_faults(count_a_hit, node))
    ```

    Args:
        test: Takes a `FaultBlock`. For a coroutine function, pass `lambda faults: asyncio.run(test(faults))`.
        *servers: Started `LocalNode`, `LocalCluster` or `LocalSentinel` objects. They are reset before each call.
        **options: See `SweepOptions`.

    Raises:
        SweepFailed: If the test fails or hangs under a fault. If it fails without one, its own exception propagates.
        AssertionError: If there is no command to inject a fault at.
    """
    if not servers:
        raise TypeError("sweep_faults needs the servers that the test uses: sweep_faults(test, node)")
    sweep = Sweep(SweepOptions(**options), lambda: servers)

    def run() -> None:
        for each in servers:
            each.reset()
        with sweep.watching():
            if inspect.iscoroutine(returned := test(sweep.block)):
                returned.close()
                raise TypeError("the test is async: pass `lambda faults: asyncio.run(test(faults))`")

    began_ns = HOST.monotonic_ns()
    run()
    sweep.plan((HOST.monotonic_ns() - began_ns) / 1e9)
    first: BaseException | None = None
    while not sweep.is_done:
        try:
            run()
        except KeyboardInterrupt:
            raise
        except BaseException as error:
            first = first or error
            sweep.end_run(has_failed=True)
        else:
            sweep.end_run(has_failed=False)
    if first is None:
        return sweep.result
    failure = SweepFailed(
        sweep.describe_findings(lambda run: f"sweep_faults(..., faults=[{run!r}])", f"{type(first).__name__}: {first}")
    )
    failure.result = sweep.result
    raise failure from first
