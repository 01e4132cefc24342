"""The legal moves of a state machine, as a table."""

from collections.abc import Collection, Mapping


class Transitions[S]:
    """Lists, for each state, the states that may follow it. A state may follow itself only if its row says so.

    A machine keeps its state in one field, and changes it with `self.state = TRANSITIONS.move(self.state, new)`.
    If its states are objects with data, the table lists their classes.
    """

    def __init__(self, table: Mapping[S, Collection[S]]) -> None:
        assert all(new in table for row in table.values() for new in row), "every state needs a row"
        self._table = table

    def move(self, old: S, new: S) -> S:
        """Return `new`. Raises AssertionError if it may not follow `old`, which is a bug."""
        assert new in self._table[old], f"illegal transition from {old} to {new}"
        return new
