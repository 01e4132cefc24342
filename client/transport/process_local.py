"""State that a forked child must not share with its parent: connections, and the locks and queues around them."""

from collections.abc import Callable
from os import getpid


class ProcessLocal[T]:
    """A value of which each process has its own, as each thread has with `threading.local`. Thread-safe.

    It goes by the process ID, because servers that fork in C, such as uWSGI, skip the hooks of `os.register_at_fork`.

    An inherited value is kept but never touched. Finalizing it could unregister the parent's sockets from an epoll
    instance that both processes share, or close a descriptor whose number a daemon has reused.

    Args:
        create: Returns a new value.
        inherit: Returns a child's value, given its parent's. By default a child calls `create`.
    """

    __slots__ = ("_inherit", "_values")

    def __init__(self, create: Callable[[], T], inherit: Callable[[T], T] | None = None) -> None:
        self._inherit = inherit or (lambda _: create())
        self._values = {getpid(): create()}

    def get(self) -> T:
        """Return this process's value."""
        value = self._values.get(getpid())
        if value is None:
            *_, inherited = self._values.copy().values()
            value = self._values.setdefault(getpid(), self._inherit(inherited))
        return value
