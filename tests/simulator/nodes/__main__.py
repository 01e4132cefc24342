"""Start the command line in an interpreter whose hashes are repeatable, and whose I/O is not in C."""

import sys

from . import ensure_environment

ensure_environment()

from .cli import main  # noqa: E402

sys.exit(main())
