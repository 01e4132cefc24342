"""The program `pyredis-cluster`, also as `python -m pyredis_cluster`."""

from __future__ import annotations

from ._util import interrupts


def main() -> None:
    """main(): the console script."""
    # Before the modules that take a moment to be read.
    interrupts.install()
    from .cli.main import run

    run()


if __name__ == "__main__":
    main()
