"""A module that uses all of the cluster-wide API. A tally sums the field `n` of the hashes with a prefix."""

from collections.abc import Iterator, Mapping

from pyredis_cluster.modules import OK, CommandError, Context, Database, Module, NativeMemory, NotReadyError, Observer


def _check_metadata(name: bytes, metadata: Mapping[bytes, bytes]) -> None:
    if metadata[name] == b"invalid":
        raise ValueError("invalid prefix")


module = Module("tally", check_metadata=_check_metadata)
IS_READY = module.directive("tally.ready", True)


class Numbers(Observer):
    """The number of each hash, as the hooks have reported it."""

    def __init__(self, database: Database) -> None:
        self.database = database
        self.changed: set[bytes] = set()
        self.known: dict[bytes, tuple[int, int | None]] = {}
        self.memory = NativeMemory()
        self.scan = _scan(database, self.changed)
        database.start_task(self.scan)

    def on_key_changed(self, key: bytes) -> None:
        if key == b"poison":
            raise RuntimeError("poisoned")
        self.changed.add(key)

    def read(self, prefix: bytes, slots: int) -> dict[bytes, int]:
        database = self.database
        for _ in self.scan:
            pass
        self.changed.update(key for key, (_, when_ms) in self.known.items() if when_ms and when_ms <= database.now_ms)
        while self.changed:
            self.known.pop(key := self.changed.pop(), None)
            if (fields := database.read_hash(key)) is not None:
                self.known[key] = int(fields.get(b"n", 0)), database.next_expiry_ms(key)
        return {
            key: n
            for key, (n, _) in self.known.items()
            if key.startswith(prefix) and slots >> database.slot_of(key) & 1
        }


def _scan(database: Database, found: set[bytes]) -> Iterator[None]:
    cursor = None
    while cursor != 0:
        cursor, keys = database.scan(cursor or 0, 100)
        found.update(keys)
        yield


NUMBERS = module.observer(Numbers)


def _prefix_of(context: Context, name: bytes) -> bytes:
    if name not in context.metadata:
        raise CommandError("no such tally")
    context.check_prefix(context.metadata[name])
    return context.metadata[name]


@module.command("tally.create", write=True)
async def create(context: Context, name: bytes, prefix: bytes) -> str:
    if name in context.metadata:
        raise CommandError("the tally exists")
    await context.update_metadata({name: prefix})
    return OK


@module.command("tally.list")
async def names(context: Context) -> list[bytes]:
    return sorted(context.metadata)


@module.shard_function()
def add_up(context: Context, name: bytes) -> int:
    if not IS_READY.value:
        raise NotReadyError("The tally is not ready")
    return sum(NUMBERS.get(context).read(_prefix_of(context, name), context.slots).values())


@module.command("tally.sum")
async def total(context: Context, name: bytes) -> int:
    _prefix_of(context, name)
    is_local, sums = context.is_local, await context.fan_out(add_up, name)
    return sums[0] if is_local else sum(sums)


@module.shard_function(write=True)
def delete_keys(context: Context, name: bytes) -> int:
    return sum(context.call("DEL", key) for key in NUMBERS.get(context).read(_prefix_of(context, name), context.slots))


@module.command("tally.drop", write=True)
async def drop(context: Context, name: bytes) -> int:
    _prefix_of(context, name)
    deleted = sum(await context.fan_out(delete_keys, name))
    while not IS_READY.value:
        await context.pause()
    await context.update_metadata({name: None})
    return deleted


@module.command("tally.unread")
def unread(context: Context) -> int:
    return len(NUMBERS.get(context).changed)


@module.command("tally.reserve")
def reserve(context: Context, size_bytes: int) -> None:
    NUMBERS.get(context).memory.resize(size_bytes)
