"""The entry point of `pyredis-node` and `python -m pyredis_cluster.node`."""

from __future__ import annotations

import gc


def run() -> None:
    """Import the node and run it. Its imports leave little garbage, and collecting that would slow its start."""
    gc.disable()
    from .main import main

    main()


if __name__ == "__main__":
    run()
