"""The entry point of `pyredis-cluster` and `python -m pyredis_cluster`."""

from __future__ import annotations

from ._util import interrupts


def main() -> None:
    """Run the command line."""
    # Handle Ctrl-C before the slow imports.
    interrupts.install()
    from .cli.main import run

    run()


if __name__ == "__main__":
    main()
