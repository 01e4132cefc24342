"""A module that uses every part of the API, and misbehaves on request."""

import random
import sys
from dataclasses import dataclass
from typing import Any

from pyredis_cluster.modules import OK, CommandError, Context, Key, Module, Status, Value, WritableKey

module = Module("sample", version=3)
LIMIT = module.directive("sample.limit", 1000, minimum=1)
GREETING = module.directive("sample.greeting", "hello")


@module.value_type("Tally")
@dataclass
class Tally(Value):
    count: int = 0

    def to_bytes(self) -> bytes:
        return b"%d" % self.count

    @classmethod
    def from_bytes(cls, data: bytes) -> Tally:
        return cls(int(data))


def fail(fault: str) -> Any:
    if fault == "exit":
        sys.exit(1)
    if fault in ("retry", "surrogate"):
        raise CommandError("later", "TRYAGAIN") if fault == "retry" else CommandError("\ud800")
    if fault == "return":
        return CommandError("later", "TRYAGAIN")
    if fault in ("crash", "reject"):
        raise RuntimeError("secret") if fault == "crash" else CommandError("rejected", "NOPE")
    return object() if fault == "unencodable" else None


@module.command("tally.add", fast=True)
@module.command("tally.add-in-place", in_place=True)
def add(key: WritableKey[Tally], amount: int, before: str = "", after: str = "") -> Any:
    """Adds to a tally, with a fault before or after storing it."""
    tally = key.get() or Tally()
    tally.count += amount
    if before == "damage":
        tally.count = None  # type: ignore[assignment]
        raise RuntimeError
    fail(before)
    key.set(tally)
    return fail(after) or tally.count


@module.command("tally.incr")
def increment(key: WritableKey[Tally], amount: int = 1) -> int:
    """Adds to a tally.

    Complexity: O(1)
    """
    return int(add(key, amount))


@module.command("tally.random")
def add_random(key: WritableKey[Tally]) -> int:
    return int(add(key, random.randrange(1 << 30)))


@module.command("tally.get")
def get(key: Key[Tally]) -> int | None:
    """Returns a tally, and then changes its copy."""
    if (tally := key.get()) is None:
        return None
    tally.count += 1
    return tally.count - 1


@module.command("tally.copy", in_place=True)
def copy(source: Key[Tally], destination: WritableKey[Tally]) -> None:
    destination.set(source.get() or Tally())


@module.command("tally.del", allow_oom=True)
def delete(key: WritableKey[Tally]) -> bool:
    return key.delete()


@module.command("sample.write")
def write(context: Context, key: WritableKey, *commands: str) -> list[Any]:
    """Calls commands whose words are separated by spaces. `$` stands for the key, and a fault's name raises."""
    return [fail(line) or context.call(*(key if word == "$" else word for word in line.split())) for line in commands]


@module.command("sample.read")
def read(context: Context, key: Key, *commands: str) -> list[Any]:
    return write(context, key, *commands)  # type: ignore[arg-type]


_kept: list[Any] = []


@module.command("sample.keep")
def keep(context: Context, key: WritableKey[Tally]) -> None:
    _kept[:] = context, key


@module.command("sample.reuse", write=True)
def reuse(method: str) -> Any:
    """Uses what `sample.keep` has kept."""
    context, key = _kept
    uses = {
        "call": lambda: context.call("DEL", key),
        "set": lambda: key.set(Tally()),
        "get": key.get,
        "delete": key.delete,
    }
    return uses[method]()


@module.command("sample.recurse")
def recurse(context: Context) -> Any:
    return context.call("sample.recurse")


@module.command("sample.info settings")
def settings() -> dict[str, Any]:
    return {"limit": LIMIT.value, "greeting": GREETING.value}


@module.command("sample.info touch")
def touch(context: Context, key: WritableKey) -> Status:
    context.call("INCR", key)
    return OK


@module.listener("set", "del", "expired", "evicted", "tally.incr", match="{w}atched:*")
def record(context: Context, event: str, key: bytes) -> None:
    context.call("RPUSH", "{w}events", f"{event} {key.decode()}")
    context.call("SET", "{w}atched:by-listener", 1)
    if key.endswith(b"crash"):
        raise RuntimeError
