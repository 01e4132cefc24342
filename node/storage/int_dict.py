"""A dict for integer keys that clients choose.

Python hashes an integer without a secret, so a client can choose thousands that collide and make each lookup O(n).
The hash of `bytes` has a secret.
"""

from collections.abc import Iterable, Iterator, MutableMapping
from typing import Any, Final

KEY_BYTES: Final = 16


class IntDict[V](MutableMapping[int, V]):
    """A mapping with unsigned keys of up to 128 bits, in insertion order.

    Attributes:
        encoded: The values by `key.to_bytes(KEY_BYTES)`, which hot paths use directly.
    """

    __slots__ = ("encoded",)

    def __init__(self, items: Iterable[tuple[int, V]] = ()) -> None:
        self.encoded = {key.to_bytes(KEY_BYTES): value for key, value in items}

    def __len__(self) -> int:
        return len(self.encoded)

    def __iter__(self) -> Iterator[int]:
        return map(int.from_bytes, self.encoded)

    def __contains__(self, key: object) -> bool:
        return isinstance(key, int) and key.to_bytes(KEY_BYTES) in self.encoded

    def __getitem__(self, key: int) -> V:
        return self.encoded[key.to_bytes(KEY_BYTES)]

    def get(self, key: int, default: Any = None) -> Any:
        return self.encoded.get(key.to_bytes(KEY_BYTES), default)

    def __setitem__(self, key: int, value: V) -> None:
        self.encoded[key.to_bytes(KEY_BYTES)] = value

    def __delitem__(self, key: int) -> None:
        del self.encoded[key.to_bytes(KEY_BYTES)]
