"""What nearly every component of a node needs."""

from dataclasses import dataclass

from ..config.config import Config
from ..host.clock import Clock
from ..state import NodeState
from ..storage.journal.journal import Journal
from ..storage.keyspace.expiry_rule import ExpiryRule
from ..storage.keyspace.keyspace import Keyspace
from .admission import AdmissionChecks
from .command import CommandTable


@dataclass(frozen=True, slots=True)
class NodeContext:
    """The node's shared state. A component takes any service that it calls as a further argument."""

    config: Config
    clock: Clock
    state: NodeState
    keyspace: Keyspace
    expiry_rule: ExpiryRule
    journal: Journal
    table: CommandTable
    admission: AdmissionChecks
