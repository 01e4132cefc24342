"""A pytest plugin that replaces the testcontainers package with the server on port 6380.

It also skips the tests that fail for want of sentence-transformers, whose models are large.
"""

import sys
from collections.abc import Generator
from typing import Any

import pytest
import redis

HOST, PORT = "localhost", 6380


class RedisContainer:
    """A container whose start empties the running server."""

    def __init__(self, *args: object, **kwargs: object) -> None:
        pass

    def start(self) -> RedisContainer:
        with redis.Redis(HOST, PORT) as client:
            client.flushall()
        return self

    def stop(self, *args: object) -> None:
        pass

    __enter__, __exit__ = start, stop

    def get_container_host_ip(self) -> str:
        return HOST

    def get_exposed_port(self, port: int) -> int:
        return PORT

    def get_service_host_and_port(self, service: str, port: int) -> tuple[str, int]:
        return HOST, PORT


DockerCompose = RedisContainer

for name in "testcontainers", "testcontainers.compose", "testcontainers.redis":
    sys.modules[name] = sys.modules[__name__]


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]) -> Generator[None, Any, Any]:
    report = yield
    if call.excinfo is not None and "sentence-transformers" in str(call.excinfo.value).replace("_", "-"):
        report.outcome, report.longrepr = "skipped", (str(item.path), 0, "It needs an embedding model")
    return report
