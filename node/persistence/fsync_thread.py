"""A background thread for disk operations that may block, such as fsync.

Jobs run one at a time, in order. They may use descriptors and bytes, but never server state.
"""

from collections.abc import Callable
from queue import SimpleQueue

from ..host.internal_errors import report
from ..host.system import HOST, Thread


class DiskJob:
    """A job submitted with `Disk.begin`. Once it is `done`, `error` holds its exception, if any."""

    __slots__ = ("_finished", "_work", "done", "error")

    def __init__(self, work: Callable[[], object]) -> None:
        self.error: Exception | None = None
        self._work = work
        self.done = False
        self._finished: SimpleQueue[None] = HOST.create_queue()

    def run(self) -> None:
        """Run the job. Called on the disk thread."""
        try:
            self._work()
        except Exception as error:
            self.error = error
            if not isinstance(error, OSError):
                report("the disk thread", error)
        finally:
            self.done = True
            self._finished.put(None)

    def wait(self) -> None:
        """Block until the job has ended."""
        if not self.done:
            self._finished.get()


class Disk:
    """Runs jobs on a thread that starts with the first job and stops at `close`. That thread calls `on_done`."""

    def __init__(self, on_done: Callable[[], None], name: str = "disk") -> None:
        self._name = name
        self._on_done = on_done
        self._jobs: SimpleQueue[DiskJob | None] = HOST.create_queue()
        self._thread: Thread | None = None

    def begin(self, work: Callable[[], object]) -> DiskJob:
        """Queue `work` and return its job. If the thread cannot be started, the job runs at once."""
        job = DiskJob(work)
        if self._thread is None:
            try:
                self._thread = HOST.start_thread(self._name, self._run)
            except RuntimeError:
                job.run()
                self._on_done()
                return job
        self._jobs.put(job)
        return job

    def _run(self) -> None:
        while (job := self._jobs.get()) is not None:
            job.run()
            self._on_done()

    def close(self) -> None:
        """Wait for the queued jobs and stop the thread."""
        if self._thread is not None:
            self._jobs.put(None)
            self._thread.join()
            self._thread = None
