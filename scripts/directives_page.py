"""Generate the reference of directives from their definitions and the meanings in docs/reference/directives.toml."""

import tomllib
from collections.abc import Iterator
from pathlib import Path

from pyredis_cluster.node.config.config import Config
from pyredis_cluster.node.config.kinds import Automatic, Directive, Enum, Flags, Int, Memory, format_memory
from pyredis_cluster.node.config.redis_modules import FIXED, TUNING
from pyredis_cluster.node.config.table import PORT_MAX, is_shared
from pyredis_cluster.node.main import create_server

MEANINGS = Path(__file__).resolve().parents[1] / "docs/reference/directives.toml"
INTRODUCTION = """\
# Directives

Set a directive in redis.conf, as `pyredis-node --NAME VALUE`, or with `pyredis-cluster create --set NAME=VALUE`.
In a running cluster, [`pyredis-cluster config set`](../guides/operating.md#changing-settings) changes it on all nodes.
The defaults below are those of `pyredis-node`. `create` sets some directives itself, such as the ports.

A size in bytes can have a suffix. `kb`, `mb` and `gb` are powers of 1,024, and `k`, `m` and `g` are powers of 1,000.

| Note | Meaning |
| --- | --- |
| Start-up only | A change needs a restart. |
| Per node | The directive cannot be in the [catalog](../guides/catalog.md), which all nodes share. |
| Protected | CONFIG SET needs `enable-protected-configs`. |
| Hidden | CONFIG GET returns the directive only by its exact name, not for a pattern. |
| Ignored | The description is that of Redis or Valkey. Here, another value than the default only logs a warning. |
| Rejected | The description is that of Redis or Valkey. Here, another value than the default is an error. |

A config file can also have these lines:

| Line | Meaning |
| --- | --- |
| `include PATH` | Read another config file at this point. |
| `loadmodule FILE_OR_IMPORT_PATH` | Load a [Python module](../guides/modules.md). |
| `user NAME RULE...` | Define a user, with the rules of ACL SETUSER. |
| `rename-command NAME NEW_NAME` | Rename a command, or remove it if the new name is `""`. |
| `sentinel OPTION ARGUMENT...` | Configure a [Sentinel](../guides/sentinel.md). |"""
NOTES = {
    Flags.IGNORED: "Ignored",
    Flags.REJECTED: "Rejected",
    Flags.IMMUTABLE: "Start-up only",
    Flags.PROTECTED: "Protected",
    Flags.HIDDEN: "Hidden",
}


def directives_page() -> Iterator[str]:
    """Yield the page's lines. Raise ValueError if a directive has no meaning, or an integer has no unit."""
    plain = Config()
    plain.load_args([])
    remaining = {each.name: each for each in create_server(Config()).config.table.values()}
    yield INTRODUCTION
    for section, entries in tomllib.loads(MEANINGS.read_text()).items():
        yield f"\n## {section}"
        for name, entry in entries.items():
            directive = remaining.pop(name)
            if type(directive) is Int and isinstance(entry, str):
                raise ValueError(f"Add the unit of {name} to {MEANINGS}")
            unit, meaning = ("", entry) if isinstance(entry, str) else entry
            yield f"\n### {name}\n\n{meaning}\n\n{' · '.join(_list_facts(directive, unit, plain))}"
    yield "\n## Directives of Redis's and Valkey's modules"
    tuning = [f"`{remaining.pop(name).name}`" for name in TUNING]
    yield f"\nThese tune mechanisms that the built-in modules lack, so any value is ignored: {', '.join(tuning)}."
    fixed = [f"`{remaining.pop(name).name}` ({value or 'empty'})" for name, value in FIXED.items()]
    yield f"\nThese would change results, so only the default is accepted: {', '.join(fixed)}."
    if remaining:
        raise ValueError(f"Add the meaning of {', '.join(remaining)} to {MEANINGS}")


def _list_facts(directive: Directive, unit: str, plain: Config) -> Iterator[str]:
    default = directive.text(getattr(plain, directive.attribute, directive.default)) if directive.name != "dir" else "."
    if isinstance(directive, Memory):
        default, unit = (
            "auto" if isinstance(directive.default, Automatic) else format_memory(directive.default),
            "bytes",
        )
    yield f"Default: `{default}`" if default else "Default: empty"
    if unit:
        yield f"Unit: {unit}"
    if isinstance(directive, Enum):
        yield "Values: " + ", ".join(f"`{choice}`" for choice in directive.choices)
    if isinstance(directive, Int) and directive.high < PORT_MAX:
        yield f"Range: {directive.text(directive.low)} to {directive.text(directive.high)}"
    if directive.alias:
        yield f"Also named `{directive.alias}`"
    spreads_by_itself = directive.name == "cluster-durability"
    if not (is_shared(directive) or spreads_by_itself or Flags.IMMUTABLE in directive.flags):
        yield "Per node"
    yield from (note for flag, note in NOTES.items() if flag in directive.flags)
