"""The entry point of `pyredis-cluster` and `python -m pyredis_cluster`."""

import gc

from ._util import interrupts


def main() -> None:
    """Run the command line."""
    # Handle Ctrl-C and SIGTERM before the slow imports.
    interrupts.install()
    gc.disable()  # They create almost no garbage.
    from .cli.commands.main import run

    gc.freeze()
    gc.enable()
    run()


if __name__ == "__main__":
    main()
