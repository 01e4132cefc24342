"""The entry point of `pyredis-cluster` and `python -m pyredis_cluster`."""

import gc
import os

from ._util import interrupts


def main() -> None:
    """Run the command line."""
    os.umask(0o077)  # Nearly every file that a command writes has keys or passwords.
    # Handle Ctrl-C and SIGTERM before the slow imports.
    interrupts.install()
    gc.disable()  # They create almost no garbage.
    from .cli.commands.main import run

    gc.freeze()
    gc.enable()
    run()


if __name__ == "__main__":
    main()
