"""Nearest-neighbor search, for the vector fields of search indexes and for vector sets.

Import this package on first use: it loads numpy and faiss, or raises a `CommandError` that says what to install.

```python
space = VectorSpace(384, "FLOAT32", "COSINE")
index = VectorIndex(space, HnswOptions(m=16, ef_construction=200))  # Without options, it is FLAT.
index.add(7, space.from_bytes(blob))
index.start_maintenance(database.start_task)
ids, distances = index.nearest(space.from_numbers(numbers), 10, candidates=ids_that_match)
```
"""

from .._extras import require

require("numpy", "faiss")

from .graph import HnswOptions  # noqa: E402
from .index import Matches, VectorIndex  # noqa: E402
from .space import Array, InvalidVectorError, VectorSpace  # noqa: E402

__all__ = ["Array", "HnswOptions", "InvalidVectorError", "Matches", "VectorIndex", "VectorSpace"]
