"""redis-py's command methods on the routing core: their arguments in, the results that they promise out.

redis-py's mixins only need an `execute_command`. What they give it becomes a `Command` here; redis-py's own response
callbacks make its result of the reply.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

import redis
from redis.client import EMPTY_RESPONSE, NEVER_DECODE
from redis.cluster import ClusterNode, RedisCluster
from redis.exceptions import DataError

from ..core.plans import RAISE, Command, Shape
from ..core.routing import ALL_NODES, PRIMARIES, REPLICAS, Nodes
from ..protocol.resp import Argument, to_args
from ..transport.socket_stream import Address

NAMES_KEPT_MAX: Final = 4096
_ANY_NODE: Final = ("random", "default-node")
"""redis-py's names for what is done without `target_nodes` anyway."""


class CommandMaker:
    """CommandMaker(protocol): makes Commands for connections that speak RESP2 or RESP3."""

    def __init__(self, protocol: int) -> None:
        self._callbacks: dict[str, Shape] = dict(redis.Redis(protocol=protocol).response_callbacks)
        self._callbacks |= RedisCluster.CLUSTER_COMMANDS_RESPONSE_CALLBACKS
        self._names: dict[Argument, tuple[list[bytes], Shape | None]] = {}

    def set_callback(self, name: str, callback: Callable[..., Any]) -> None:
        """set_callback("GET", function): it makes the result of the reply from now on."""
        self._callbacks[name.upper()] = callback
        self._names.clear()

    def make(self, args: tuple[Any, ...], options: dict[str, Any]) -> Command:
        """make(("CONFIG GET", "maxmemory"), options) -> Command. Raises DataError for what has no form in Redis.

        Options are redis-py's: `target_nodes`, those that its callbacks take, and `keys`, which says what is known.
        """
        name = args[0]
        try:
            words, shape = self._names.get(name) or self._learn(name)
            encoded = words + to_args(args[1:])
        except TypeError as error:
            raise DataError(f"Invalid input: {error}") from None
        options.pop("keys", None)
        if encoded[0] == b"SCAN":  # the other cursors belong to a key
            options.setdefault("target_nodes", PRIMARIES)
        if not options:
            return Command(encoded, shape)
        targets = options.pop("target_nodes", None)
        if_refused = options.pop(EMPTY_RESPONSE, RAISE)
        undecoded = options.pop(NEVER_DECODE, None) is not None
        if options and shape is not None:
            shape = partial(shape, **options)
        if undecoded:
            shape = partial(_from_bytes, shape)
        if targets is None or targets in _ANY_NODE:
            return Command(encoded, shape, if_refused=if_refused)
        return Command(encoded, shape, nodes_of(targets), partial(_gathered, name), if_refused)

    def _learn(self, name: Argument) -> tuple[list[bytes], Shape | None]:
        """The words of a name such as "CONFIG GET", and its callback."""
        words = b"".join(to_args([name])).upper().split() or [b""]
        known = words, self._callbacks.get(b" ".join(words).decode("utf-8", "replace"))
        if len(self._names) < NAMES_KEPT_MAX:
            self._names[name] = known
        return known


def _from_bytes(shape: Shape | None, reply: Any) -> Any:
    """The decoder has escaped what isn't text, so that nothing is lost."""
    raw = reply.encode("utf-8", "surrogateescape") if isinstance(reply, str) else reply
    return raw if shape is None else shape(raw)


def nodes_of(targets: Any) -> Nodes:
    """nodes_of(ClusterNode) -> what the core understands; several nodes, a dict of them, or a group's name will do."""
    if targets in (ALL_NODES, PRIMARIES, REPLICAS):
        return str(targets)
    if isinstance(targets, ClusterNode):
        return [address_of(targets)]
    if isinstance(targets, dict):
        return [address_of(node) for node in targets.values()]
    if isinstance(targets, list):
        return [address_of(node) for node in targets]
    raise TypeError(f"target_nodes is a ClusterNode, a list or dict of them, or the name of a group, not {targets!r}")


def address_of(node: ClusterNode) -> Address:
    """address_of(node) -> (host, port)."""
    return node.host, int(node.port)


def _gathered(name: str, results: dict[str, Any]) -> Any:
    """One result of those of several nodes, as redis-py makes it."""
    gather = RedisCluster.RESULT_CALLBACKS.get(name.upper())
    if gather is not None:
        return gather(name, results)
    return next(iter(results.values())) if len(results) == 1 else results


class ScatteredCommands:
    """Commands on several keys, in place of redis-py's: the routing core splits them by slot itself."""

    _event_dispatcher: Any = None
    execute_command: Callable[..., Any]
    pipeline: Callable[[], Any]

    def _split_command_across_slots(self, command: str, *keys: Any) -> Any:
        return self.execute_command(command, *keys)

    def _execute_pipeline_by_slot(self, command: str, slots_to_args: Mapping[int, Any]) -> Any:
        pipe = self.pipeline()
        for args in slots_to_args.values():
            pipe.execute_command(command, *args)
        return pipe.execute()
