"""The logs of all nodes and the simulation's own notes, in the order of virtual time."""

import logging
import traceback

from .machine.process import Machine, Process
from .machine.scheduler import Scheduler, Waitable


class Violation(BaseException):
    """A broken guarantee. It ends the run, and is no `Exception`, so that a node does not contain it."""

    def __init__(self, kind: str, detail: str) -> None:
        super().__init__(f"{kind}: {detail}")
        self.kind = kind


def current_process(scheduler: Scheduler) -> Process:
    process = scheduler.current.owner
    assert isinstance(process, Process)
    return process


class Timeline(logging.Handler, Waitable):
    """Collects the log. It notifies its watchers of each line, because that is when a node's state changes."""

    def __init__(self, scheduler: Scheduler) -> None:
        logging.Handler.__init__(self)
        Waitable.__init__(self)
        self.lines: list[str] = []
        self.last_writer: Machine | None = None
        self._scheduler = scheduler
        logger = logging.getLogger("pyredis")
        logger.handlers, logger.propagate = [self], False
        logger.setLevel(logging.INFO)

    def note(self, source: str, text: str) -> None:
        self.lines.append(f"{self._scheduler.now_s:9.4f} {source:>6}  {text}")

    def wait_for_line(self, text: str, timeout_s: float) -> bool:
        """Wait until a node logs this text. Return False after the timeout."""
        first = len(self.lines)
        return self._scheduler.wait(self, lambda: any(text in line for line in self.lines[first:]), timeout_s)

    def fail(self, kind: str, detail: str) -> None:
        """End the run, from the scheduler: inside a node, Trio would first unwind its tasks."""

        def end() -> None:
            raise Violation(kind, detail)

        self._scheduler.call_later(0, end)

    def emit(self, record: logging.LogRecord) -> None:
        self.last_writer, text = current_process(self._scheduler).machine, record.getMessage()
        self.note(self.last_writer.name, text)
        self.notify()
        if record.exc_info and (error := record.exc_info[1]):
            self.fail("internal-error", f"{error!r}\n{''.join(traceback.format_exception(error))}")
        elif record.levelno == logging.ERROR or text.startswith("Exiting:"):
            self.fail("internal-error", text)
        elif "== CRITICAL ==" in text or "failed and was skipped" in text:
            self.fail("replay-failed", text)
