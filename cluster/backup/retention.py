"""Delete old backups, except the last one from before each loss of data."""

import re
from collections.abc import Collection, Iterator
from itertools import pairwise, zip_longest

from pyredis_cluster.gossip.model.slot_set import range_mask

from ..admin.losses import Loss, Risk, require_allowed
from .create import Manifest, list_backups, try_read_manifest
from .storage import Location, delete_backup


def delete_old(directory: Location, keep: int, allowed: Collection[Risk] = (), *, own: Manifest | None = None) -> None:
    """Delete all but the newest `keep` backups. Only complete backups with timestamp names are considered.

    Backups with another source than `own` neither count nor are deleted. The default is the newest backup.
    If numbers and times disagree, the newest by either stay, because a copied backup has another directory's number.

    Raises:
        LossRefused: If an old backup stays because no later one can replace it. The other old backups are deleted.
    """
    manifests = [
        (path, try_read_manifest(path)) for path in list_backups(directory) if re.fullmatch("[0-9].*Z", path.name)
    ]
    own = own or next((each for _, each in reversed(manifests) if each), None)
    found = [(path, each) for path, each in manifests if not (each and own and each.has_other_source(own))]
    times = {path: each.created_at for path, each in found if each and own and each.created_at <= own.created_at}
    newest = {*(path for path, _ in found[-keep:]), *sorted(times, key=times.__getitem__)[-keep:]}
    kept = [each for path, each in found if each and path in newest]
    # 1. A server returns empty. 2. Clients write as many new keys. Only the empty backup still shows the loss.
    # So the backups on both sides of a loss stay, until an operator deletes one of them.
    readable = [(path, each) for path, each in found if each]
    losses = {before: after for (before, old), (after, new) in pairwise(readable) if not can_replace(new, old)}
    reasons = []
    for path, old in reversed(found):
        if path in newest:
            continue
        is_needed = path in losses or not (old and any(can_replace(new, old) for new in kept))
        if Risk.BACKUP in allowed or not (is_needed or path in losses.values()):
            delete_backup(path)
        elif old:
            kept.append(old)
            if is_needed:
                reasons.append(f"{path} was kept, because the next backup lacks most keys of a shard or a database")
        else:
            reasons.append(f"{path} was kept, because its manifest cannot be read")
    if reasons:
        require_allowed([Loss(Risk.BACKUP, "; ".join(reasons), "Restore or delete what was kept")], allowed)


def can_replace(new: Manifest, old: Manifest) -> bool:
    """Return whether `new` has at least half of the data of each old shard and database.

    Testing for an empty backup is not enough: a single shard may have returned empty, and clients keep writing to it.
    """
    databases = zip_longest(new.database_key_counts, old.database_key_counts, fillvalue=0)
    if any(count < old_count / 2 for count, old_count in databases):
        return False
    before, after = _measure_shards(old, new)
    # A manifest has no counts by slot. So if slots have moved, any one of those shards may have lost all that is gone.
    moved = [size for slots, size in before.items() if slots not in after]
    missing = sum(moved) - sum(size for slots, size in after.items() if slots not in before)
    return all(missing <= size / 2 for size in moved if size) and all(
        _sum_overlapping(after, slots) >= size / 2 for slots, size in before.items()
    )


def _sum_overlapping(sizes: dict[int, int], slots: int) -> int:
    return sum(size for other, size in sizes.items() if other & slots)


def _measure_shards(*manifests: Manifest) -> Iterator[dict[int, int]]:
    """Yield the sizes of each backup's shards by the mask of their slots: in keys if all have counts, or in bytes."""
    in_keys = all(len(each.key_counts) == len(each.shards) for each in manifests)
    for manifest in manifests:
        yield {
            sum(range_mask(*each) for each in shard.slots): manifest.key_counts[index] if in_keys else shard.bytes
            for index, shard in enumerate(manifest.shards)
        }
