"""Every redis.conf directive is documented, and is either read by the code or marked as unsupported."""

import ast
import runpy
from functools import cache
from pathlib import Path

import pytest
from pyredis_cluster.admin.catalog import APPLY_ENTRIES
from pyredis_cluster.node.config.kinds import Directive, Flags
from pyredis_cluster.node.config.redis_modules import REDIS_MODULES
from pyredis_cluster.node.config.table import DIRECTIVES, OBSERVABILITY

NODE = Path(__file__).parents[2] / "node"
TABLE = ("kinds.py", "special.py", "table.py")
UNSUPPORTED = Flags.IGNORED | Flags.REJECTED
SHOWING = "observability"
"""The package that reports settings. Reading a directive there counts only if it is in `SHOWN`."""

SHOWN = {"replica-announced", "latency-tracking-info-percentiles", *(directive.name for directive in OBSERVABILITY)}
"""Directives that only affect reporting. Sentinel reads `replica-announced` from INFO."""


def _is_config(value: ast.expr, path: Path) -> bool:
    """Return whether the expression refers to the configuration.

    That is `config`, `_config`, `self` within config.py, or `limits`, which is what the value types call it.
    """
    name = value.attr if isinstance(value, ast.Attribute) else value.id if isinstance(value, ast.Name) else ""
    return name in ("config", "_config", "limits") or (name == "self" and path == NODE / "config" / "config.py")


@cache
def readers() -> dict[str, set[str]]:
    """Map each configuration attribute to the folders under node/ that read it."""
    found: dict[str, set[str]] = {}
    for path in NODE.rglob("*.py"):
        if path.parent.name == "config" and path.name in TABLE:
            continue
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Load) and _is_config(node.value, path):
                found.setdefault(node.attr, set()).add(path.parent.name)
    return found


@pytest.mark.parametrize("directive", DIRECTIVES, ids=lambda directive: directive.name)
def test_directive_is_implemented_or_marked_unsupported(directive: Directive) -> None:
    rooms = readers().get(directive.attribute, set()) - ({SHOWING} if directive.name not in SHOWN else set())
    takes_effect_itself = type(directive).effect is not Directive.effect
    if directive.flags & UNSUPPORTED:
        assert not rooms, f"{directive.name} is read in {rooms}: delete the mark if it's carried out now"
        assert directive.flags & UNSUPPORTED != UNSUPPORTED, "one mark is enough"
    elif directive.name not in APPLY_ENTRIES:  # `apply` reads these from the catalog.
        assert rooms or takes_effect_itself, f"nothing reads {directive.name}: mark it IGNORED or REJECTED"


def test_reference_has_the_meaning_default_and_unit_of_every_directive() -> None:
    page = "\n".join(runpy.run_path(str(NODE.parent / "scripts/directives_page.py"))["directives_page"]())
    entries = {each.name: f"### {each.name}\n" for each in DIRECTIVES}
    entries |= {each.name: f"`{each.name}`" for each in REDIS_MODULES}
    assert [name for name, entry in entries.items() if entry not in page] == []
    assert "Default: `2000` · Unit: milliseconds" in page.partition("### cluster-node-timeout")[2].partition("###")[0]
