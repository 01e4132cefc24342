"""Operations that nothing disturbs, and that must therefore have exactly their documented effect.

Beside other faults, an operation may fail. So only a drill notices one that can never succeed, a fixed timeout that is
too short, or a request that should have been rejected. Every run ends with some, under load and under the oracle.
"""

from . import durability, failovers, files, members, rejections, replication, scratch, slots

__all__ = ["durability", "failovers", "files", "members", "rejections", "replication", "scratch", "slots"]
