"""A thread for what the disk may keep waiting: fsync, and writes while one is under way.

Law: the thread runs one job at a time, in order; a job touches descriptors and bytes, never the node's state.
"""

from __future__ import annotations

from collections.abc import Callable
from queue import SimpleQueue
from threading import Lock, Thread


class DiskJob:
    """What `Disk.begin` began: `done`, and then `error` if it raised one."""

    __slots__ = ("_finished", "_work", "error")

    def __init__(self, work: Callable[[], object]) -> None:
        self.error: Exception | None = None
        self._work = work
        self._finished = Lock()
        self._finished.acquire()

    @property
    def done(self) -> bool:
        """Whether it has ended."""
        return not self._finished.locked()

    def run(self) -> None:
        """run(): the thread's part."""
        try:
            self._work()
        except Exception as error:
            self.error = error
        finally:
            self._finished.release()

    def wait(self) -> None:
        """Block until the job has ended."""
        with self._finished:
            pass


class Disk:
    """begin(work) -> a `DiskJob` that the thread works on; the thread exists from the first one on, until `close`."""

    def __init__(self) -> None:
        self._jobs: SimpleQueue[DiskJob | None] = SimpleQueue()
        self._thread: Thread | None = None

    def begin(self, work: Callable[[], object]) -> DiskJob:
        """begin(work) -> its job."""
        if self._thread is None:
            self._thread = Thread(target=self._run, name="disk", daemon=True)
            self._thread.start()
        job = DiskJob(work)
        self._jobs.put(job)
        return job

    def _run(self) -> None:
        while (job := self._jobs.get()) is not None:
            job.run()

    def close(self) -> None:
        """close(): the thread ends after its last job."""
        if self._thread is not None:
            self._jobs.put(None)
            self._thread.join()
            self._thread = None
