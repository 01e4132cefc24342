"""The entry point of `pyredis-node` and `python -m pyredis_cluster.node`."""

import gc
import os
import signal


def run(argv: list[str] | None = None) -> None:
    """Import the node and run it. Its imports leave little garbage, and collecting that would slow its start."""
    if os.getpid() == 1:
        # The kernel drops a signal that a container's first process has no handler for. Nothing needs saving yet.
        signal.signal(signal.SIGTERM, lambda _number, _frame: os._exit(0))
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])  # deploy/start-node.sh blocks it until now.
    gc.disable()
    from .main import main

    main(argv)


if __name__ == "__main__":
    run()
