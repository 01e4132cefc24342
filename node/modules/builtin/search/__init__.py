"""The built-in search module: the FT.* commands of Redis 8.

Only `base` and the files that register commands are imported when a node starts. The rest is imported on first use.

A query takes these steps:

1. The node that received it, the coordinator, finds the `Schema` with `catalog.resolve`.
2. It fills in a `query.request.Query`, and calls `coordinator.prepare`, which gathers the global text statistics.
3. It fans out `Query.pack()`. Each shard passes that to `shard.find_matches`, and loads fields from the `Matches`.
"""

from . import commands, replayed, suggestions
from .aggregate import commands as aggregate_commands
from .base import module

__all__ = ["aggregate_commands", "commands", "module", "replayed", "suggestions"]
