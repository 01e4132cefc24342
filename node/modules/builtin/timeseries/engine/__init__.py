"""Everything about time series that a node imports on first use.

| Layer | Files |
| --- | --- |
| Commands | `writes`, `reads`, and `selection` with its `index` |
| Rules and syntax | `compaction`, `arguments`, `payload` |
| Queries | `query`, `aggregation`, `slices` |
| Storage | `series`, `samples`, `chunks` |
"""

from ..._extras import require
from ..base import module

require(*module.requires, extra="timeseries")
