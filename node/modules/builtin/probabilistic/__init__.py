"""Redis 8's probabilistic types: Bloom and cuckoo filters, count-min sketches, Top-K and t-digests.

All commands work in place and are replicated as they were sent. A write therefore depends only on its arguments and on
what `to_bytes` returns, and a change to a hash function, a limit or an algorithm needs a new `encoding`.

Every node imports this package when it starts. Annotations are not postponed here, because evaluating them from strings
would make that slower.
"""

from . import bloom, cms, cuckoo, tdigest, topk
from .base import module

__all__ = ["bloom", "cms", "cuckoo", "module", "tdigest", "topk"]
