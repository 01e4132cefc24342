"""Start the command line in an interpreter whose hashes are repeatable, and whose I/O is not in C."""

import os
import sys

ENVIRONMENT = {"PYTHONHASHSEED": "0", "PYREDIS_NO_SPEEDUPS": "1", "PYREDIS_INTERNAL_ERRORS_FILE": ""}

if not ENVIRONMENT.items() <= os.environ.items():
    os.execve(sys.executable, [sys.executable, *sys.orig_argv[1:]], os.environ | ENVIRONMENT)

from .cli import main  # noqa: E402

sys.exit(main())
