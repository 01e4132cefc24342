"""Routing through Sentinel: the slot map has one shard, whose members the Sentinels name."""

from collections.abc import Callable, Generator
from random import Random
from typing import Any, Final

from pyredis_cluster.gossip.model.slots import SLOT_COUNT

from ..protocol.errors import ClientError, ProtocolViolationError
from ..protocol.resp import encode_command
from ..transport.options import ClientOptions
from ..transport.socket_stream import Address
from .effects import Effect, Retain
from .routing import Deployment, RetryPolicy, Router
from .slot_map import Shard, parse_fields

Query = Callable[[Address, bytes], Generator[Effect, None, Any]]
"""Sends an encoded command to a node, and returns its reply or ClientError."""

RECHECK_MS: Final = 1000.0
"""How long an answer is trusted. A replaced primary that the Sentinels cannot reach gives no error."""
RECHECK_UNANSWERED_MS: Final = 30_000.0
"""The same while no Sentinel answers, because each attempt may then delay a request."""


class SentinelRouter(Router):
    """A router that asks Sentinels for its slot map."""

    def __init__(
        self, options: ClientOptions, rng: Random, retry: RetryPolicy | None, clock_ms: Callable[[], float]
    ) -> None:
        super().__init__((), options, rng, retry)
        self._clock_ms = clock_ms
        self._sentinels = options.sentinel_addresses
        """The one that last gave a good answer comes first."""
        self._age_max_ms = RECHECK_MS

    def refresh(self, query: Query) -> Generator[Effect, None, ClientError | None]:
        """Ask the Sentinels in turn until one names a primary that works. If none answers, return the last error."""
        shard, failure = None, None
        for sentinel in self._sentinels:
            try:
                shard, is_up = yield from self._ask(sentinel, query)
            except ClientError as error:
                failure = error
                continue
            self._sentinels = tuple(dict.fromkeys((sentinel, *self._sentinels)))
            if is_up and self._healthy([shard.primary], set(), self._clock_ms()):
                break
        if shard is None:
            self._stale, self._age_max_ms = False, RECHECK_UNANSWERED_MS
            return failure
        self.seeds, self._age_max_ms = (shard.primary,), RECHECK_MS
        self.adopt([(0, SLOT_COUNT - 1, shard)], self._clock_ms(), Deployment.SENTINEL)
        yield Retain([*self.slots.nodes(), *self._sentinels])
        return None

    def _ask(self, sentinel: Address, query: Query) -> Generator[Effect, None, tuple[Shard, bool]]:
        """Return a Sentinel's view of the shard, and whether it sees the primary up. Raise ClientError."""
        replies = []
        for subcommand in ("MASTER", "REPLICAS"):
            args = self.options.encode_all(["SENTINEL", subcommand, self.options.service_name])
            replies.append((yield from query(sentinel, encode_command(args))))
            if isinstance(replies[-1], ClientError):
                raise replies[-1]
        try:
            primary, replicas = parse_fields(replies[0]), map(parse_fields, replies[1])
            usable = [each for each in replicas if "s_down" not in each["flags"] and each["master-link-status"] == "ok"]
            return Shard(self._address(primary), tuple(map(self._address, usable))), "s_down" not in primary["flags"]
        except (KeyError, TypeError, ValueError) as error:
            raise ProtocolViolationError(f"malformed reply to SENTINEL: {error!r}") from error

    def _address(self, fields: dict[str, str]) -> Address:
        address, remap = (fields["ip"], int(fields["port"])), self.options.address_remap
        return address if remap is None else remap(address)
