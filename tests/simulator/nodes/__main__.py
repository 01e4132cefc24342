"""Start the command line in an interpreter whose hashes are repeatable, and whose I/O is not in C."""

import os
import sys

from . import ENVIRONMENT

if not ENVIRONMENT.items() <= os.environ.items():
    os.execve(sys.executable, [sys.executable, *sys.orig_argv[1:]], os.environ | ENVIRONMENT)

from .cli import main

sys.exit(main())
