"""Start the search in the same kind of interpreter as the simulation's command line."""

from .. import ensure_environment

ensure_environment()

from .search import main  # noqa: E402

main()
