"""Read a key from the source again after a command whose result a replay cannot reproduce.

Redis replicates SORT and the geo searches as they were sent, although the order of their ties depends on its hash seed,
its encodings and its sorting algorithm. The stored key is therefore uncertain, and so is any key that is computed from
it. Commands that involve such keys are not replayed, because they could fail on the target's values.

The source is ahead of the replay, so its value is used only once the replay has reached the offset at which it was
read, and only if no command on the way wrote the key.
"""

from collections.abc import Iterable
from itertools import groupby, islice
from operator import itemgetter

from pyredis_cluster.node.commands.generic.sort import SortOptions

from ..admin.connections import AdminConnection
from ..admin.topology import parse_info
from ..errors import ClusterUnready
from .errors import CopyNeeded
from .scan import SCAN_COUNT, Dump, dump_keys

UNCERTAIN_KEYS_MAX = 100_000

SourceKey = tuple[int, bytes]
"""A source database and a key's name."""


def is_reproducible(args: list[bytes]) -> bool:
    """Return whether a replicated command gives the same result on every server that has the same data."""
    name = args[0].upper()
    if name == b"SORT":
        return not SortOptions.leading(args, 2)[0].has_unordered_ties
    return name not in (b"GEOSEARCHSTORE", b"GEORADIUS", b"GEORADIUSBYMEMBER")


class UncertainKeys:
    """The keys that may differ from those of `source`, whose stream has the ID `replid`."""

    def __init__(self, source: AdminConnection, replid: str) -> None:
        self._source = source
        self._replid = replid
        self._unread: dict[SourceKey, None] = {}
        self._dumps: dict[SourceKey, Dump | None] = {}
        self._dumps_offset = 0

    def __bool__(self) -> bool:
        return bool(self._unread or self._dumps)

    def __contains__(self, key: SourceKey) -> bool:
        return key in self._unread or key in self._dumps

    def add(self, keys: Iterable[SourceKey]) -> None:
        """Record a write with an uncertain result. Raise CopyNeeded if there are too many such keys."""
        for key in keys:
            self._dumps.pop(key, None)
            self._unread[key] = None
        if len(self._unread) > UNCERTAIN_KEYS_MAX:
            raise CopyNeeded(f"more than {UNCERTAIN_KEYS_MAX:,} results of SORT or geo searches are waiting to be read")

    def discard_dumps(self) -> None:
        """Record a command that may have changed any key."""
        self.add([*self._dumps])

    def take_dumps(self, offset: int) -> dict[SourceKey, Dump | None]:
        """Remove and return some keys whose values at `offset` are known. None stands for a missing key."""
        if self._unread and not self._dumps:
            self._read()
        if offset < self._dumps_offset:
            return {}
        dumps, self._dumps = self._dumps, {}
        return dumps

    def _read(self) -> None:
        for database, group in groupby(sorted(islice(self._unread, SCAN_COUNT)), itemgetter(0)):
            names = [name for _, name in group]
            self._source.call("SELECT", database)
            for name, dump in zip(names, dump_keys(self._source, names), strict=True):
                del self._unread[database, name]
                self._dumps[database, name] = dump
        info = parse_info(self._source.call("INFO", "replication").decode())
        if info["master_replid"] != self._replid:
            raise ClusterUnready(f"{self._source.address} has just changed its replication ID")
        self._dumps_offset = int(info["master_repl_offset"])
