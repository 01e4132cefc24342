"""The module object, its directives and its observer."""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from pyredis_cluster.node.modules.api import Database, Module

if TYPE_CHECKING:
    from .index.observer import Indexes


def _check_metadata(name: bytes, metadata: Mapping[bytes, bytes]) -> None:
    from . import catalog

    catalog.check_entry(name, metadata)


def _create_indexes(database: Database) -> Indexes:
    from .index.observer import Indexes

    return Indexes(database)


module = Module(
    "search", version=80800, check_metadata=_check_metadata, requires=("numpy", "faiss", "pyroaring", "lark", "Stemmer")
)

INDEXES: Final = module.observer(_create_indexes)

DIALECT_MAX: Final = 4
DEFAULT_DIALECT: Final = module.directive("search.default-dialect", 1, minimum=1, maximum=DIALECT_MAX)
EXPANSIONS_MAX: Final = module.directive("search.max-expansions", 10_000, minimum=1)
RESULTS_MAX: Final = module.directive("search.max-results", 1_000_000, minimum=1)
ROWS_MAX: Final = module.directive("search.max-aggregate-results", 1_000_000, minimum=1)
TIMEOUT_MS: Final = module.directive("search.timeout", 2000, minimum=1)
