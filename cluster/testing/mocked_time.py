"""Make the data clock follow the time that freezegun or time-machine shows to a test (`redis_follow_time`)."""

import sys
from calendar import timegm
from collections.abc import Callable
from contextlib import suppress
from copy import copy
from datetime import datetime
from threading import RLock
from typing import Any

import pytest
import redis.asyncio.connection
import redis.connection
from pyredis_cluster.client.aio.wire import AsyncWire
from pyredis_cluster.client.transport.process_local import ProcessLocal
from pyredis_cluster.client.transport.socket_stream import Wire
from pyredis_cluster.node.host.controlled_clock import ClockSetting
from pyredis_cluster.node.host.system import HOST

from .group import Lifecycle, NodeGroup
from .supervisor import Supervisor

_TOLERANCE_US = 1000
"""A running clock that is this close to the expected time has not been moved."""
_TICK_US = 3
"""A running clock shows another time after this long."""
_READINGS_MAX = 10
_SENDERS = (
    (redis.connection.AbstractConnection, "send_packed_command"),
    (redis.asyncio.connection.AbstractConnection, "send_packed_command"),
    (Wire, "begin"),
    (AsyncWire, "exchange"),
)


def _read_real_us() -> int:
    # freezegun replaces the attributes of modules, which `HOST` is not. time-machine changes the function itself.
    time_machine = sys.modules.get("time_machine")
    if time_machine is not None and time_machine.escape_hatch.is_travelling():
        with suppress(ValueError):  # Another thread has just ended the travel.
            return int(time_machine.escape_hatch.time.time_ns()) // 1000
    return HOST.unix_ns() // 1000


def _read_shown_us() -> int:
    """Return the mocked time without calling `time.time`, which may count its calls or tick with each."""
    freezegun = sys.modules.get("freezegun.api")
    for factory in getattr(freezegun, "freeze_factories", [])[-1:]:
        shown: datetime = copy(factory)()
        return timegm(shown.timetuple()) * 1_000_000 + shown.microsecond
    return HOST.unix_ns() // 1000


def _read_setting(previous: ClockSetting) -> ClockSetting:
    """Return the setting under which a node agrees with `time.time`. That is `previous` if it still fits."""
    # The test may be descheduled during a reading, so take the quickest of a few.
    readings = [(_read_real_us(), _read_shown_us(), _read_real_us()) for _ in range(3)]
    before_us, shown_us, after_us = min(readings, key=lambda reading: abs(reading[2] - reading[0]))
    while 0 <= _read_real_us() - after_us < _TICK_US:
        pass
    if _read_shown_us() == shown_us:
        return ClockSetting(shown_us, is_stopped=True)
    for known in (previous, ClockSetting()):
        if not known.is_stopped and before_us - _TOLERANCE_US <= shown_us - known.value_us <= after_us + _TOLERANCE_US:
            return known
    return ClockSetting(shown_us - before_us)


def _read_steady_setting(setting: ClockSetting) -> ClockSetting:
    """Confirm each change with a second reading. A stopped clock seems to run while another thread moves it."""
    for _ in range(_READINGS_MAX):
        previous, setting = setting, _read_setting(setting)
        if setting == previous:
            break
    return setting


def follow_time(nodes: Lifecycle, patch: pytest.MonkeyPatch) -> None:
    """Until `patch` is undone, pass on any change of the mocked time before the test uses the data clock."""
    followed, elapsed_us, call_supervisor = ClockSetting(), 0, Supervisor.call
    locks = ProcessLocal(RLock)  # Otherwise a worker thread could pass on an old time after a newer one.

    def catch_up() -> None:
        nonlocal followed, elapsed_us
        with locks.get():
            if (setting := _read_steady_setting(followed)) != followed and nodes.is_started:
                elapsed_us = 0 if setting == ClockSetting() else elapsed_us  # The mock has ended.
                nodes._set_clock(setting._replace(value_us=setting.value_us + elapsed_us))
                followed = setting

    def wrap(send: Callable[..., Any]) -> Callable[..., Any]:
        def send_in_time(*args: object, **options: object) -> Any:
            catch_up()
            return send(*args, **options)

        return send_in_time

    def call(supervisor: Supervisor, group: NodeGroup, request: Any) -> Any:
        nonlocal followed, elapsed_us
        _, method, args, _ = request
        if group is not nodes._group or method == "_set_clock":
            return call_supervisor(supervisor, group, request)
        catch_up()
        if method not in ("_advance_clock", "reset"):
            return call_supervisor(supervisor, group, request)
        with locks.get():
            result = call_supervisor(supervisor, group, request)
            followed, elapsed_us = (ClockSetting(), 0) if method == "reset" else (followed, elapsed_us + args[0])
        return result

    patch.setattr(Supervisor, "call", call)
    for cls, name in _SENDERS:
        patch.setattr(cls, name, wrap(getattr(cls, name)))
