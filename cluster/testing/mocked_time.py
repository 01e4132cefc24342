"""Make the data clock follow the time that freezegun or time-machine shows to a test (`redis_follow_time`)."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from typing import Any

import pytest
import redis.asyncio.connection
import redis.connection
from pyredis_cluster.node.host.controlled_clock import ClockSetting
from pyredis_cluster.node.host.system import HOST

from .group import Lifecycle, NodeGroup
from .supervisor import Supervisor

_TOLERANCE_US = 1000
"""A running clock that is this close to the expected time has not been moved."""
_TICK_US = 3
"""A running clock shows another time after this long."""


def _read_real_us() -> int:
    # freezegun replaces the attributes of modules, which `HOST` is not. time-machine changes the function itself.
    time_machine = sys.modules.get("time_machine")
    if time_machine is not None and time_machine.escape_hatch.is_travelling():
        return int(time_machine.escape_hatch.time.time_ns()) // 1000
    return HOST.unix_ns() // 1000


def _read_shown_s() -> float:
    """Read `time.time`, unless it is an ordinary mock, which may count its calls or return anything."""
    return time.time() if getattr(time.time, "__module__", "") == "freezegun.api" else HOST.unix_ns() / 1e9


def _read_setting(previous: ClockSetting) -> ClockSetting:
    """Return the setting under which a node agrees with `time.time`. That is `previous` if it still fits."""
    # The test may be descheduled during a reading, so take the quickest of a few.
    readings = [(_read_real_us(), _read_shown_s(), _read_real_us()) for _ in range(3)]
    before_us, shown_s, after_us = min(readings, key=lambda reading: reading[2] - reading[0])
    while 0 <= _read_real_us() - after_us < _TICK_US:
        pass
    shown_us = round(shown_s * 1e6)
    if _read_shown_s() == shown_s:
        return ClockSetting(shown_us, is_stopped=True)
    for known in (previous, ClockSetting()):
        if not known.is_stopped and before_us - _TOLERANCE_US <= shown_us - known.value_us <= after_us + _TOLERANCE_US:
            return known
    return ClockSetting(shown_us - before_us)


def follow_time(nodes: Lifecycle, patch: pytest.MonkeyPatch) -> None:
    """Until `patch` is undone, pass on any change of the mocked time before the test uses the data clock."""
    followed, elapsed_us, call_supervisor = ClockSetting(), 0, Supervisor.call

    def catch_up() -> None:
        nonlocal followed, elapsed_us
        if (setting := _read_setting(followed)) != followed and nodes.is_started:
            elapsed_us = 0 if setting == ClockSetting() else elapsed_us  # The mock has ended.
            nodes._set_clock(setting._replace(value_us=setting.value_us + elapsed_us))
            followed = setting

    def wrap(send: Callable[..., Any]) -> Callable[..., Any]:
        def send_packed_command(*args: object, **options: object) -> Any:
            catch_up()
            return send(*args, **options)

        return send_packed_command

    def call(supervisor: Supervisor, group: NodeGroup, request: Any) -> Any:
        nonlocal followed, elapsed_us
        _, method, args, _ = request
        if group is not nodes._group or method == "_set_clock":
            return call_supervisor(supervisor, group, request)
        catch_up()
        result = call_supervisor(supervisor, group, request)
        if method == "_advance_clock":
            elapsed_us += args[0]
        elif method == "reset":
            followed, elapsed_us = ClockSetting(), 0
        return result

    patch.setattr(Supervisor, "call", call)
    for cls in (redis.connection.AbstractConnection, redis.asyncio.connection.AbstractConnection):
        patch.setattr(cls, "send_packed_command", wrap(cls.send_packed_command))
