"""Ask a node's HTTP probes."""

from contextlib import closing
from http.client import HTTPConnection


def probe(metrics_port: int | str, path: str = "/readyz") -> str:
    """Return "ok", or why the probe fails."""
    with closing(HTTPConnection("127.0.0.1", int(metrics_port), timeout=30)) as connection:
        connection.request("GET", path)
        response = connection.getresponse()
        answer = response.read().decode().strip()
    assert response.status == (200 if answer == "ok" else 503)
    return answer
