"""Adapt redis-py's command methods to the routing core.

redis-py's command mixins only need an `execute_command` method. This module turns its arguments into a `Command`,
and uses redis-py's response callbacks to convert the reply.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

import redis
from redis.client import EMPTY_RESPONSE, NEVER_DECODE
from redis.cluster import ClusterNode, RedisCluster
from redis.exceptions import DataError

from ..core.plans import RAISE, Command, Converter
from ..core.routing import ALL_NODES, PRIMARIES, REPLICAS, Nodes
from ..protocol.resp import Argument, to_args
from ..transport.socket_stream import Address
from .codec import Codec

NAME_CACHE_MAX: Final = 4096
_ANY_NODE: Final = ("random", "default-node")
"""redis-py's `target_nodes` values that mean the same as default routing here."""


class CommandFactory:
    """Builds `Command` objects with the response callbacks for RESP2 or RESP3."""

    def __init__(self, protocol: int, codec: Codec) -> None:
        self._codec = codec
        self._callbacks: dict[str, Converter] = dict(redis.Redis(protocol=protocol).response_callbacks)
        self._callbacks |= RedisCluster.CLUSTER_COMMANDS_RESPONSE_CALLBACKS
        self._names: dict[Argument, tuple[list[bytes], Converter | None]] = {}

    def set_callback(self, name: str, callback: Callable[..., Any]) -> None:
        """Replace the response callback of a command."""
        self._callbacks[name.upper()] = callback
        self._names.clear()

    def make(self, args: tuple[Any, ...], options: dict[str, Any]) -> Command:
        """Build a command from the arguments of redis-py's `execute_command`.

        Raises:
            DataError: If an argument has a type that cannot be encoded.
        """
        name, (encoding, errors) = args[0], self._codec.encoding
        try:
            words, convert = self._names.get(name) or self._parse_name(name)
            encoded = [*words]
            for arg in args[1:]:  # This is `Codec.encode_all` without its calls, which every command would pay for.
                kind = type(arg)
                encoded.append(
                    arg if kind is bytes else arg.encode(encoding, errors) if kind is str else self._codec.encode(arg)
                )
        except TypeError as error:
            raise DataError(str(error)) from None
        options.pop("keys", None)
        if encoded[0] == b"SCAN":  # HSCAN, SSCAN and ZSCAN are routed by their key
            options.setdefault("target_nodes", PRIMARIES)
        if not options:
            return Command(encoded, self._codec.decode_before(convert) if self._codec.must_decode else convert)
        targets = options.pop("target_nodes", None)
        error_result = options.pop(EMPTY_RESPONSE, RAISE)
        undecoded = options.pop(NEVER_DECODE, None) is not None
        convert = options.pop("response_callback", convert)
        if options and convert is not None:
            convert = partial(convert, **options)
        convert = partial(_from_bytes, convert) if undecoded else self._codec.decode_before(convert)
        if targets is None or targets in _ANY_NODE:
            return Command(encoded, convert, error_result=error_result)
        return Command(encoded, convert, nodes_of(targets), partial(_merge_results, name), error_result)

    def _parse_name(self, name: Argument) -> tuple[list[bytes], Converter | None]:
        """Return the words of a name such as "CONFIG GET" and its callback, and cache both."""
        words = b"".join(to_args([name])).upper().split() or [b""]
        known = words, self._callbacks.get(b" ".join(words).decode("utf-8", "replace"))
        if len(self._names) < NAME_CACHE_MAX:
            self._names[name] = known
        return known


def _from_bytes(convert: Converter | None, reply: Any) -> Any:
    raw = _undo_decoding(reply)
    return raw if convert is None else convert(raw)


def _undo_decoding(reply: Any) -> Any:
    """Undo `decode_responses`. This is lossless because the decoder escapes invalid UTF-8."""
    if isinstance(reply, list):
        return [_undo_decoding(item) for item in reply]
    if isinstance(reply, dict):
        return {_undo_decoding(name): _undo_decoding(value) for name, value in reply.items()}
    return reply.encode("utf-8", "surrogateescape") if isinstance(reply, str) else reply


def nodes_of(targets: Any) -> Nodes:
    """Convert redis-py's `target_nodes` to addresses or the name of a node group."""
    if targets in (ALL_NODES, PRIMARIES, REPLICAS):
        return str(targets)
    if isinstance(targets, ClusterNode):
        return [address_of(targets)]
    if isinstance(targets, dict):
        return [address_of(node) for node in targets.values()]
    if isinstance(targets, list):
        return [address_of(node) for node in targets]
    raise TypeError(f"target_nodes must be a ClusterNode, a list or dict of them, or a group name, not {targets!r}")


def address_of(node: ClusterNode) -> Address:
    return node.host, int(node.port)


def _merge_results(name: str, results: dict[str, Any]) -> Any:
    """Merge the results of several nodes as redis-py does."""
    gather = RedisCluster.RESULT_CALLBACKS.get(name.upper())
    if gather is not None:
        return gather(name, results)
    return next(iter(results.values())) if len(results) == 1 else results


class MultiSlotCommands:
    """Disables redis-py's splitting of multi-key commands, because the routing core splits them by slot."""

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
