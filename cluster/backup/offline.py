"""Load data files with a node's own loader, in this process and without changing them."""

import gc
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path

from pyredis_cluster.node.commands.table import discover
from pyredis_cluster.node.config.config import Config
from pyredis_cluster.node.persistence.aof.directory import AofFiles
from pyredis_cluster.node.persistence.aof.load import AofLoad, CommandFilter
from pyredis_cluster.node.persistence.aof.manifest import BASE, FileEntry, Manifest
from pyredis_cluster.node.server.data_node import DataNode

DATABASES = 256
"""The databases that a file may use by default. Each takes 128 KB."""


@contextmanager
def open_node(modules: Sequence[str], databases: int = DATABASES) -> Iterator[DataNode]:
    """Yield an empty node that serves no clients. Raises ConfigFileError if a module cannot be loaded."""
    gc.collect()  # The previous node has reference cycles, and may hold a whole shard.
    config = Config(save="", databases=str(databases))
    config.modules = dict.fromkeys(modules)
    node = DataNode(config, discover())
    node.state.is_loading = True
    with closing(node.reactor):
        yield node


class ReadOnlyAof(AofFiles):
    """The AOF of a manifest, or a single file.

    Attributes:
        torn_bytes: What a node would trim, once the AOF has been loaded.
    """

    def __init__(self, node: DataNode, path: Path) -> None:
        super().__init__(node.config)
        node.config.appenddirname, node.config.appendfilename = str(path.parent), path.stem
        node.config.appendonly, node.config.dbfilename = True, ""
        self._node = node
        self._path = path
        self.torn_bytes = 0

    def read(self, *, upgrade: bool = False) -> None:
        if self._path.suffix == ".manifest":
            super().read(upgrade=False)
        else:
            self.manifest = Manifest(FileEntry(self._path.name, 1, BASE))

    def trim(self, entry: FileEntry, size: int) -> None:
        self.torn_bytes = self.size(entry) - size

    def create_load(self, select: CommandFilter | None = None) -> AofLoad:
        node = self._node
        return AofLoad(node.context, self, node.create_replay_client, node.loader.load_functions, select)
