"""Sequential specifications: what each operation does to a key on a single, correct server.

States and results are hashable and survive a round trip through JSON. Every model has a function "read", which
returns the whole state.
"""

from collections.abc import Hashable, Iterable
from typing import Any, ClassVar, Protocol

from .history import Operation

READ = "read"
NO_GROUP = "nogroup"
OVERDRAFT_MAX = 20


class Model(Protocol):
    """A deterministic state machine for one key."""

    initial: ClassVar[Hashable]

    def step(self, state: Any, function: str, args: tuple[Any, ...]) -> tuple[Any, Any]:
        """Return the next state and the result of a function other than "read"."""

    def written_values(self, operation: Operation) -> Iterable[Hashable]:
        """Return the unique values that an operation stores if it takes effect."""

    def observed_values(self, operation: Operation) -> Iterable[Hashable]:
        """Return the unique values that a successful operation found in the key."""


class Register:
    """A value with `write(value)` and `cas(expected, value)`."""

    initial: ClassVar[Hashable] = None

    def step(self, state: Any, function: str, args: tuple[Any, ...]) -> tuple[Any, Any]:
        if function == "write":
            return args[0], None
        expected, value = args
        return (value, True) if state == expected else (state, False)

    def written_values(self, operation: Operation) -> Iterable[Hashable]:
        return operation.args[-1:]

    def observed_values(self, operation: Operation) -> Iterable[Hashable]:
        return [operation.result] if operation.function == READ and operation.result is not None else []


class List:
    """A list with `append(value)`, which returns the new length, and `pop()` from the head."""

    initial: ClassVar[Hashable] = ()

    def step(self, state: Any, function: str, args: tuple[Any, ...]) -> tuple[Any, Any]:
        if function == "append":
            return state + args, len(state) + 1
        return state[1:], state[0] if state else None

    def written_values(self, operation: Operation) -> Iterable[Hashable]:
        return operation.args

    def observed_values(self, operation: Operation) -> Iterable[Hashable]:
        if operation.function == READ:
            return tuple(operation.result)
        return [operation.result] if operation.function == "pop" and operation.result is not None else []


class Bank:
    """Three balances that add up to zero.

    `transfer(source, target, amount)` returns both new balances. `withdraw` does the same, unless it would overdraw
    the source by more than `OVERDRAFT_MAX`.
    """

    initial: ClassVar[Hashable] = (0, 0, 0)

    def step(self, state: Any, function: str, args: tuple[Any, ...]) -> tuple[Any, Any]:
        source, target, amount = args
        if function == "withdraw" and state[source] - amount < -OVERDRAFT_MAX:
            return state, None
        balances = list(state)
        balances[source] -= amount
        balances[target] += amount
        return tuple(balances), (balances[source], balances[target])

    def written_values(self, operation: Operation) -> Iterable[Hashable]:
        return ()

    def observed_values(self, operation: Operation) -> Iterable[Hashable]:
        return ()


class StreamGroup:
    """A stream with one consumer group. The state is (entry IDs, last delivered ID or None, pending IDs).

    `add` and `ack` also return the resulting number of entries. That pins down the state, without which the
    linearizability checker would have to try every subset of the writes that a failover may have lost.
    """

    initial: ClassVar[Hashable] = ((), None, ())

    def step(self, state: Any, function: str, args: tuple[Any, ...]) -> tuple[Any, Any]:
        entries, delivered, pending = state
        if function == "create":
            return ((entries, 0, ()), True) if delivered is None else (state, False)
        if function == "add":
            if entries and args[0] <= entries[-1]:
                return state, (False, len(entries))
            return (entries + args, delivered, pending), (True, len(entries) + 1)
        if delivered is None:
            return state, NO_GROUP
        if function == "deliver":
            entry = next((entry for entry in entries if entry > delivered), None)
            return (state, None) if entry is None else ((entries, entry, (*pending, entry)), entry)
        left = tuple(entry for entry in pending if entry != args[0])
        return (entries, delivered, left), (len(pending) - len(left), len(left))

    def written_values(self, operation: Operation) -> Iterable[Hashable]:
        return operation.args if operation.function == "add" else ()

    def observed_values(self, operation: Operation) -> Iterable[Hashable]:
        if operation.function == READ:
            return tuple(operation.result[0])
        return [operation.result] if operation.function == "deliver" and isinstance(operation.result, int) else []


MODELS: dict[str, Model] = {"register": Register(), "list": List(), "bank": Bank(), "stream": StreamGroup()}
