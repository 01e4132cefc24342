"""OpenTelemetry spans that follow the semantic conventions for Redis clients.

This module is imported only by a client that has a `tracer_provider`. Spans contain no arguments, replies or error
messages, any of which may hold a value or a password.
"""

from collections.abc import Sequence
from typing import Any, Final

from opentelemetry.trace import Span, SpanKind, StatusCode, TracerProvider

from ..core.effects import Batch, Exchange
from ..core.operations import Operation
from ..core.plans import Command
from ..exceptions import to_public_error
from ..protocol.errors import ERROR_BY_CODE, ClientError, ResponseError

# A script can start an error with any word, including a value, so only the server's own codes are recorded.
_ERROR_CODES: Final = frozenset(ERROR_BY_CODE) | {
    *("BUSY", "BUSYGROUP", "BUSYKEY", "ERR", "EXECABORT", "MISCONF", "NOAUTH", "NOGROUP", "NOPERM", "NOPROTO"),
    *("NOREPLICAS", "NOTBUSY", "OOM", "UNBLOCKED", "UNKILLABLE", "WRONGPASS", "WRONGTYPE"),
}


class OperationTracer:
    """Records one span for each operation, including all of its redirects and retries."""

    def __init__(self, provider: TracerProvider, database: int) -> None:
        self._tracer = provider.get_tracer("pyredis_cluster")
        self._attributes = {"db.system.name": "redis", "db.namespace": str(database)}

    def trace[T](self, operation: Operation[T], command: bytes, queue: Sequence[Command]) -> Operation[T]:
        """Run an operation in a span. For PIPELINE and MULTI, `queue` holds the queued commands."""
        queued_names = {queued.args[0] for queued in queue}
        name = b" ".join([command, *queued_names] if len(queued_names) == 1 else [command]).decode("ascii", "replace")
        attributes: dict[str, Any] = {**self._attributes, "db.operation.name": name}
        if len(queue) > 1:
            attributes["db.operation.batch.size"] = len(queue)
        span = self._tracer.start_span(name, kind=SpanKind.CLIENT, attributes=attributes)
        batches: list[Batch] = []
        try:
            while True:
                effect = operation.send(None)
                if isinstance(effect, Exchange):
                    batches = effect.batches
                yield effect
        except StopIteration as stop:
            if queue and (failed := [result for result in stop.value if isinstance(result, ClientError)]):
                _record_error(span, failed[0])
            result: T = stop.value
            return result
        except BaseException as error:
            _record_error(span, error)
            raise
        finally:
            operation.close()
            if len(batches) == 1:
                host, port = batches[0].address
                span.set_attributes({"server.address": host, "server.port": port})
            span.end()


def _record_error(span: Span, error: BaseException) -> None:
    if isinstance(error, ResponseError) and error.code in _ERROR_CODES:
        kind = error.code
        span.set_attribute("db.response.status_code", kind)
    elif isinstance(error, GeneratorExit):  # The driver was cancelled, or raised an exception of its own.
        kind = "interrupted"
    else:
        kind = type(to_public_error(error) if isinstance(error, ClientError) else error).__name__
    span.set_attribute("error.type", kind)
    span.set_status(StatusCode.ERROR)
