"""The oracle. It reads the nodes' keyspaces instead of trusting their offsets. See docs/internals/simulation.md.

- `contents` reads what a node holds, and `history` orders those contents into versions.
- `copies` follows one node's memory and disk, and `probes` says when to look.
- `lookups` says which version a reply reveals.
- `rules` says which version a new leader must have.
- `keys` follows each key from shard to shard, `disks` says what a node must load, and `replies` what it may send.
- `truth` connects them.
"""

from .truth import Truth

__all__ = ["Truth"]
