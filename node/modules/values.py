"""Values of a module's own types, and the keys through which commands use them."""

from abc import ABC, abstractmethod
from collections.abc import Collection, Iterator
from typing import ClassVar, Self

from ..execution.client import Client
from ..execution.dispatch.partial_writes import store_as_restored
from ..protocol.errors import WrongTypeError
from ..storage.types.module import Box, ModuleType


class Value(ABC):
    """The base class of a module's value types. Register a subclass with `Module.value_type`."""

    __slots__ = ()

    _type: ClassVar[ModuleType]
    _is_packable: ClassVar[bool]

    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        cls._is_packable = cls.pack is not Value.pack

    @abstractmethod
    def to_bytes(self) -> bytes:
        """Serialize the value for snapshots, replicas and DUMP. Equal values should give equal bytes."""

    @classmethod
    @abstractmethod
    def from_bytes(cls, data: bytes) -> Self:
        """Reverse `to_bytes`. Any exception rejects the data.

        RESTORE passes a client's bytes to this method, so validate them, and never use `pickle`.
        """

    @classmethod
    def from_foreign(cls, parts: Iterator[int | bytes]) -> Self:
        """Like `from_bytes`, for the integers and strings that a C module saved. Only for a `foreign_encoding`."""
        raise NotImplementedError

    def copy(self) -> Self:
        """Return a value that shares nothing mutable with this one. By default, this serializes it."""
        return self.from_bytes(self.to_bytes())

    def size_bytes(self) -> int:
        """Estimate the value's memory, for MEMORY USAGE and eviction. By default, this serializes it."""
        return len(self.to_bytes())

    def pack(self) -> None:  # noqa: B027
        """Switch to a form that takes less memory, without changing the contents. This must be quick and not fail.

        The node calls it between commands, about two seconds after the value was stored or used in place.
        """

    def linked_keys(self) -> Collection[bytes]:
        """Return the names of the keys that commands on this value may reach with `Context.read_linked`."""
        return ()

    def rename_link(self, old: bytes, new: bytes) -> None:
        """Replace one of `linked_keys`, because that key is being renamed. This must not fail."""
        raise NotImplementedError


class Key[V: Value]:
    """A key argument that the command reads. It is valid until the command returns.

    `Key[Counter]` holds a value of the module's type `Counter`. A bare `Key` may hold anything, and is for
    `Context.call`.

    Attributes:
        name: The key's name.
    """

    __slots__ = ("_box", "_call_number", "_client", "name")

    def __init__(self, box: type[Box] | None, client: Client, name: bytes) -> None:
        self._box = box
        self._client = client
        self._call_number = client.module_calls
        self.name = name

    def get(self) -> V | None:
        """Return a copy of the value, or None if the key does not exist. An in-place command gets the value itself.

        Raises:
            WrongTypeError: If the key holds another type.
        """
        check_is_running(self._client, self._call_number)
        return self._unbox(self._client.db.lookup_read(self.name))

    def _unbox(self, stored: object) -> V | None:
        if self._box is None:
            raise TypeError("This key has no value type: annotate it as Key[MyValue], or use Context.call")
        if stored is None:
            return None
        if not isinstance(stored, self._box):
            raise WrongTypeError
        value: V = stored.value.copy()
        return value


class WritableKey[V: Value](Key[V]):
    """A key argument that the command may change. It makes the command a write."""

    __slots__ = ()

    def get(self) -> V | None:
        """Like `Key.get`. Pass the value to `set` after changing it."""
        check_is_running(self._client, self._call_number)
        return self._unbox(self._client.db.lookup_write(self.name))

    def set(self, value: V) -> None:
        """Store a value in place of any other, and keep the key's TTL.

        Raises:
            CommandError: With the code OOM, if the value is larger than `maxmemory`. An in-place command must call
                `Context.check_memory` instead.
        """
        check_is_running(self._client, self._call_number)
        box, config = self._find_box(value), self._client.config
        if config.maxmemory:
            self._client.dispatcher.admit_growth(self._client, value.size_bytes(), 0)
        self._client.db.lookup_write(self.name)  # Deletes an expired value with its TTL.
        replicate(self._client, store_as_restored(self._client.db, self.name, box(value), config))

    def _find_box(self, value: V) -> type[Box]:
        if self._box is None or type(value)._type.box is not self._box:
            raise TypeError(f"This key is not annotated as WritableKey[{type(value).__name__}]")
        return self._box

    def delete(self) -> bool:
        """Delete the key, and return whether it existed."""
        check_is_running(self._client, self._call_number)
        database = self._client.db
        if database.lookup_write(self.name) is None:
            return False
        database.notify(self.name, None)
        database.drop(self.name)
        self._replicate_deletion()
        return True

    def _replicate_deletion(self) -> None:
        replicate(self._client, [b"DEL", self.name])


class InPlaceKey[V: Value](Key[V]):
    """The `Key` of an in-place command."""

    __slots__ = ()

    _is_writable: ClassVar[bool] = False

    def get(self) -> V | None:
        database = self._client.db
        stored = database.lookup_write(self.name) if self._is_writable else database.lookup_read(self.name)
        if type(stored) is not self._box:
            return self._unbox(stored)
        value: V = stored.value
        if value._is_packable:
            database.unpacked.recent[self.name] = None
        return value


class InPlaceWritableKey[V: Value](InPlaceKey[V], WritableKey[V]):
    """The `WritableKey` of an in-place command, which is itself replicated in place of its changes."""

    __slots__ = ()

    _is_writable = True

    def set(self, value: V) -> None:
        check_is_running(self._client, self._call_number)
        database = self._client.db
        stored = database.get_raw(self.name)
        if type(stored) is self._box and stored.value is value:
            database.mark_modified(self.name)
            return
        box = self._find_box(value)
        database.lookup_write(self.name)  # Deletes an expired value with its TTL.
        # Two keys that shared an object would change together here, but not on a node that has loaded them.
        has_one_key = self._client.command is not None and self._client.command.single_key
        database.put(self.name, box(value if has_one_key else value.copy()))
        if value._is_packable:
            database.unpacked.recent[self.name] = None

    def _replicate_deletion(self) -> None:
        return None


def check_is_running(client: Client, call_number: int) -> None:
    """Raise RuntimeError if a module uses a `Context` or a key that it has kept from an earlier command."""
    if client.dispatcher.caller is not client or client.module_calls != call_number:
        raise RuntimeError("A Context or a key cannot be used after its command has returned")


def replicate(client: Client, args: list[bytes]) -> None:
    """Journal one effect of the running command."""
    if not client.silent:
        client.context.journal.append(client.db.index, args)
