"""The servers that have no data: a Sentinel and a relay."""

import logging

from ..cluster.gateway.relay import Relay
from ..config.config import Config
from ..execution.client import (
    Client,
)
from ..execution.command import CommandTable
from ..protocol.errors import OOM, CommandError
from ..sentinel.service import SentinelService
from ..storage.keyspace.database import Database
from ..storage.keyspace.metadata import Changes, Entries
from .base import Server
from .shutdown import ShutdownOptions

log = logging.getLogger("pyredis")


class _DatalessServer(Server):
    """Its keyspace stays empty, because none of its commands writes to it."""

    async def load(self) -> None:
        return None

    def request_shutdown(self, options: ShutdownOptions) -> bool:
        log.info("User requested shutdown...")
        self.stop()
        return True

    def admit_growth(self, client: Client, size_bytes: int, more_bytes: int) -> None:
        raise OOM

    def publish_event(self, database: Database, key: bytes, event: bytes) -> None:
        return None

    def check_metadata(self, changes: Changes, entries: Entries) -> None:
        raise CommandError("This server has no modules")

    def is_leftover(self, slot: int) -> bool:
        return False

    def hidden_slots(self) -> int:
        return 0


class SentinelServer(_DatalessServer):
    """`pyredis-sentinel`."""

    def __init__(self, config: Config, table: CommandTable) -> None:
        super().__init__(config, table)
        self.sentinel = SentinelService(config, self.connector, self.pubsub, self.rng, self.users.lines)
        self.before_serving.append(self.sentinel.load)
        self.tasks.append(self.sentinel.run)
        table.bind(self)


class RelayServer(_DatalessServer):
    """`pyredis-gateway`."""

    def __init__(self, config: Config, table: CommandTable) -> None:
        super().__init__(config, table)
        self.gateway = Relay(self.connector)
        self.tasks.append(self.gateway.run)
        table.bind(self)
