"""Delete old backups, except the last one from before a loss of data."""

from __future__ import annotations

import re
from collections.abc import Collection

from pyredis_cluster.gossip.model.slot_set import range_mask

from ..admin.losses import Loss, Risk, require_allowed
from ..errors import OperatorError
from .create import Manifest, list_backups, read_manifest
from .s3 import S3Error
from .storage import Location, delete_backup


def delete_old(directory: Location, keep: int, allowed: Collection[Risk] = ()) -> None:
    """Delete all but the newest `keep` backups. Only complete backups with timestamp names are considered.

    Raises:
        LossRefused: If an old backup stays because no later one can replace it. The other old backups are deleted.
    """
    found = [path for path in list_backups(directory) if re.fullmatch("[0-9].*Z", path.name)]
    kept = [*filter(None, map(_try_read_manifest, found[-keep:]))]
    reasons = []
    for path in reversed(found[:-keep]):
        old = _try_read_manifest(path)
        if Risk.BACKUP in allowed or (old and any(_can_replace(new, old) for new in kept)):
            delete_backup(path)
        elif old:
            kept.append(old)
            reasons.append(f"{path} was kept, because every later backup lacks most keys of at least one shard")
        else:
            reasons.append(f"{path} was kept, because its manifest cannot be read")
    if reasons:
        require_allowed([Loss(Risk.BACKUP, "; ".join(reasons), "Restore or delete what was kept")], allowed)


def _try_read_manifest(backup: Location) -> Manifest | None:
    try:
        return read_manifest(backup)
    except S3Error:
        raise
    except OperatorError:
        return None


def _can_replace(new: Manifest, old: Manifest) -> bool:
    """Return whether `new` has at least half as much data, both in all and in the slots of each old shard.

    Testing for an empty backup is not enough: a single shard may have returned empty, and clients keep writing to it.
    """
    has_counts = all(len(each.key_counts) == len(each.shards) for each in (new, old))
    before, after = (_measure_shards(each, in_keys=has_counts) for each in (old, new))
    return 2 * sum(after.values()) >= sum(before.values()) and all(
        2 * sum(after[other] for other in after if other & slots) >= size for slots, size in before.items()
    )


def _measure_shards(manifest: Manifest, *, in_keys: bool) -> dict[int, int]:
    """Return each shard's number of keys or bytes, by the mask of its slots."""
    return {
        sum(range_mask(*each) for each in shard.slots): manifest.key_counts[index] if in_keys else shard.bytes
        for index, shard in enumerate(manifest.shards)
    }
