"""Give a position to the data of the builds before 0.2.0, whose files have no epoch.

1. A shard stops for the upgrade. 2. Its primary has lost its files, or has older ones than a replica. 3. Without
positions, all copies would be equal, and the primary would overwrite the replica's.
"""

import re
from collections.abc import Mapping
from typing import Final

from pyredis_cluster.gossip.model.nodes_conf import SavedState

from ..storage.journal.epoch import DataEpoch

_ORIGIN: Final = re.compile(rb"([0-9a-f]{40}|-) (\d{1,18})(?: (\d{1,4})(?: ([0-9a-f]{40}))?)?")
"""The primary and its config epoch. Later builds added the number of its restarts, and the shard."""


def upgrade_epoch(epoch: DataEpoch, aux: Mapping[bytes, bytes], saved: SavedState) -> None:
    """Set a missing epoch from the AUX fields of the loaded data, and the state with which the node has started."""
    if epoch.shard_id or b"repl-id" not in aux:
        return
    myself = saved.records[saved.my_id]
    # An AOF's last annotation is later than its base.
    origin = _ORIGIN.fullmatch(aux[b"repl-id"].partition(b" ")[2] or aux.get(b"cluster-primary", b""))
    if origin and origin[4]:
        epoch.shard_id, epoch.numbers = origin[4].decode(), (int(origin[2]), int(origin[2]) + int(origin[3]))
    elif saved.is_unversioned and myself.slots:  # In the earliest builds, only a replica recorded an origin.
        epoch.shard_id, epoch.numbers = myself.shard_id, (myself.config_epoch, myself.config_epoch)
    elif origin and (primary := saved.records.get(origin[1].decode())):
        epoch.shard_id, epoch.numbers = primary.shard_id, (int(origin[2]), int(origin[2]))
