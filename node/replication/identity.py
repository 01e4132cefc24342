"""Replication IDs (Redis: replid and replid2).

An ID names one history of writes. A promoted replica takes a new ID, and remembers the old one up to the offset where
the histories diverge, so that the other replicas can continue with a partial sync.
"""

from ..host.system import HOST

ID_LENGTH = 40
NO_ID = "0" * ID_LENGTH


class Identity:
    """The current ID, and the previous one that is valid up to `second_offset` (-1 if there is none)."""

    __slots__ = ("replid", "replid2", "second_offset")

    def __init__(self) -> None:
        self.replid = HOST.random_hex(ID_LENGTH // 2)
        self.replid2 = NO_ID
        self.second_offset = -1

    def renew(self) -> None:
        """Start an unrelated history (Redis: changeReplicationId and clearReplicationId2)."""
        self.replid = HOST.random_hex(ID_LENGTH // 2)
        self.clear_secondary()

    def clear_secondary(self) -> None:
        """Forget the previous ID."""
        self.replid2 = NO_ID
        self.second_offset = -1

    def shift(self, offset: int) -> None:
        """Start a new history that shares the current one up to `offset`."""
        self.replid2 = self.replid
        self.second_offset = offset + 1
        self.replid = HOST.random_hex(ID_LENGTH // 2)

    def adopt(self, replid: str, offset: int) -> bool:
        """Take the ID from a primary's +CONTINUE, keeping the old one up to `offset`. Return whether it differs."""
        if replid == self.replid:
            return False
        self.replid2 = self.replid
        self.second_offset = offset + 1
        self.replid = replid
        return True

    def shares_history(self, replid: str, offset: int) -> bool:
        """Return whether a replica that asks for `offset` under `replid` shares this node's history."""
        return replid == self.replid or (replid == self.replid2 and offset <= self.second_offset)
