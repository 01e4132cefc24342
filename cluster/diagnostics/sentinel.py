"""The output of `status` for servers under Sentinel."""

from dataclasses import asdict
from typing import Any

from rich.console import Group, RenderableType
from rich.table import Table
from rich.text import Text

from ..admin.sentinel import SERVICE_NAME, GroupStatus

_STYLES = {"ok": "bold green", "degraded": "bold yellow", "fail": "bold red"}
_COLUMNS = ("address", "role", "primary", "offset", "epoch")


def group_to_json(status: GroupStatus) -> dict[str, Any]:
    problems = status.list_problems()
    return {
        "name": SERVICE_NAME,
        "state": "fail" if not status.is_serving else "degraded" if problems else "ok",
        "primary": status.primary and str(status.primary),
        "nodes": [
            asdict(each) | {"address": str(each.address), "primary": each.primary and str(each.primary)}
            for each in status.processes
        ],
        "problems": problems,
    }


def render_group(status: GroupStatus) -> RenderableType:
    shown = group_to_json(status)
    table = Table(*_COLUMNS, box=None, pad_edge=False, header_style="dim")
    for node in shown["nodes"]:
        table.add_row(*(Text("" if node[name] is None else str(node[name])) for name in _COLUMNS))
    heading = Text.assemble(f"{SERVICE_NAME} ", (shown["state"], _STYLES[shown["state"]]))
    return Group(heading, table, *(Text(problem, "yellow") for problem in shown["problems"]))
