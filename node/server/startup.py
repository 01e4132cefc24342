"""Load the dataset from an RDB file or the AOF, at startup and for DEBUG RELOAD.

Commands that need data are rejected until loading finishes. An unreadable file aborts startup.
"""

import logging
from collections.abc import Callable
from dataclasses import dataclass

import trio

from ..execution.admission import Admission
from ..execution.client import CLIENT_PRIMARY, Client
from ..execution.command import CHECK_ANY, CHECK_NOT_LOADING, Command
from ..execution.context import NodeContext
from ..host.system import HOST
from ..networking.reactor import Reactor
from ..persistence.aof.load import AofLoad, SnapshotIsLaterError
from ..persistence.aof.manager import AppendOnlyFile
from ..persistence.latest import DataFiles, Latest
from ..persistence.lock import FileInUseError
from ..persistence.rdb.load import FileLoad, log_metadata
from ..persistence.snapshots import Persistence
from ..protocol.errors import CommandError, LoadingError
from ..replication.lineage import LINEAGE_AUX
from ..replication.replication import Replication
from ..scripting.functions import Functions, Policy
from ..storage.codecs.errors import LoadError, RdbFormatError
from ..storage.keyspace import metadata

log = logging.getLogger("pyredis")

_LOADING = LoadingError()


@dataclass(eq=False)
class Loader:
    """Loads the dataset. Call `prepare` before serving clients, then `load`."""

    context: NodeContext
    reactor: Reactor
    functions: Functions
    persistence: Persistence
    append_only: AppendOnlyFile
    replication: Replication
    create_client: Callable[[], Client]
    check_data: Callable[[int], None]
    """Called with the loaded data's replication offset, before any file is changed. It may raise LoadError."""
    rejects_all_commands: bool
    """Set if the node may have to refuse the data. During the load, a stranger could otherwise set its own password."""

    def __post_init__(self) -> None:
        self._config = self.context.config
        self.loading: FileLoad | AofLoad | None = None
        self._files_error: LoadError | None = None
        self._saved_aof_bytes = 0
        self.keys_loaded = 0
        self.keys_expired = 0

    def prepare(self) -> None:
        """Lock the files and choose what to load. If there is anything, reject data commands until `load` ends.

        Raises:
            LoadError: If another node owns the files.
        """
        try:
            if self._config.appendonly:
                self.append_only.files.claim()
            self.persistence.claim()
        except OSError as error:
            message = f"Can't open the data files: {error}"
            if not isinstance(error, FileInUseError):
                message += f". Make {HOST.getcwd()} writable, or choose another `dir`"
            if self._config.has_default_aof:
                message += ". To run without an AOF, set `appendonly no`"
            raise LoadError(message) from None
        try:
            latest = self._compare_files()
        except LoadError as error:  # As in Redis, bad files are reported after "Server initialized".
            latest, self._files_error = Latest.AOF, error
        except OSError as error:
            raise LoadError(f"Can't read the data files: {error}") from None
        if latest is Latest.AOF or (latest is Latest.EITHER and self._config.appendonly):
            self._set_loading(self._aof_load(self._saved_aof_bytes))
        elif self.persistence.has_file:
            self._set_loading(self._file_load())

    def _compare_files(self) -> Latest:
        files = self.append_only.files
        files.read(upgrade=self._config.appendonly)
        both = DataFiles(files, self.persistence.rdb_path)
        files.id = both.read_id() or files.id
        if not files.manifest.files:
            return Latest.RDB if self.persistence.has_file else Latest.EITHER
        files.has_own_data = self._config.appendonly
        if self._config.appendonly and self._config.rdbchecksum and both.may_hide_later_data():
            return Latest.RDB  # The load reports the damage.
        if not both.are_related():
            # 1. A and B share a directory, each with its own dbfilename. 2. A stops. 3. B must not load A's AOF.
            if self._config.has_default_aof:
                raise LoadError(
                    f"{HOST.absolute(files.directory)} does not belong to {HOST.absolute(self.persistence.rdb_path)}. "
                    "Give each node its own dir or appenddirname. "
                    "To load that AOF, set `appendonly yes`, and to load that RDB file, set `appendonly no`"
                )
            return Latest.EITHER
        try:
            files.lock.acquire(files.manifest_path)
        except FileInUseError:
            return Latest.EITHER
        files.has_own_data = True
        self._saved_aof_bytes = both.count_saved_bytes()
        latest = both.find_latest()
        # 1. Redis is started here by mistake, and writes the other kind of file, without this node's data.
        # 2. That file is newer. If it overruled `appendonly`, the node's own file would be replaced.
        if latest is (Latest.RDB if self._config.appendonly else Latest.AOF) and both.is_foreign(latest):
            raise LoadError(
                f"Another program has written one of {HOST.absolute(self.persistence.rdb_path)} and "
                f"{HOST.absolute(files.directory)}. Either may have the later data, so move the unwanted one away"
            )
        return latest

    def _replace_older_file(self, load: FileLoad | AofLoad) -> None:
        """Handle a load of the other file than `appendonly` selects. Raises LoadError."""
        files = self.append_only.files
        if isinstance(load, AofLoad) == self._config.appendonly:
            return
        if isinstance(load, AofLoad):
            log.warning("Loaded the AOF despite `appendonly no`, because no RDB file is as recent. "
                        "To start without it, remove %s.", HOST.absolute(files.directory))  # fmt: skip
            self.persistence.data_replaced()
            self.persistence.on_aof_changed()
        elif not files.manifest.files:
            log.warning("No append-only file exists yet. Loaded the dataset from the RDB file.")
        else:
            try:
                aside = files.set_aside()
            except OSError as error:
                raise LoadError(f"The AOF is older than the RDB file, and cannot be set aside: {error}") from None
            log.warning("Loaded the RDB file, because the AOF was older. That AOF is now in %s.", HOST.absolute(aside))

    def _set_loading(self, load: FileLoad | AofLoad | None) -> None:
        """Record the load in progress. While there is one, commands that need data get LOADING."""
        self.loading, self.context.state.is_loading = load, load is not None
        commands = CHECK_ANY if self.rejects_all_commands else CHECK_NOT_LOADING
        self.context.admission.toggle(Admission.LOADING, commands, _reject, on=load is not None)

    async def load(self) -> None:
        """Load the files chosen by `prepare` into the empty keyspace, yielding to other tasks between steps.

        Raises:
            LoadError: If a file is unreadable or corrupt. The node then counts as loading until it exits, so that
                the partial dataset is neither served nor saved.
        """
        if self._files_error is not None:
            raise self._files_error
        load = self.loading
        if load is None:
            self.check_data(0)
            return
        started_ns = HOST.monotonic_ns()
        try:
            await self._run(load)
        except SnapshotIsLaterError:
            self._clear()
            self._set_loading(self._file_load())
            await self.load()
            return
        except (OSError, RdbFormatError) as error:
            log.warning("%s: %s. Terminating server after rdb file reading failure.", self.persistence.rdb_path, error)
            message = "Fatal error loading the DB, check server logs."
            raise (load.explain(error, message) if isinstance(load, FileLoad) else LoadError(message)) from error
        if isinstance(load, FileLoad):
            self.context.journal.load_aux(load.aux)
            self._finish_rdb_load(load)
        self.check_data(_read_offset(load) or 0)
        self._replace_older_file(load)
        self._set_loading(None)
        self.persistence.reset_changes(0)
        source = "append only file" if isinstance(load, AofLoad) else "disk"
        log.info("DB loaded from %s: %.3f seconds", source, (HOST.monotonic_ns() - started_ns) / 1e9)
        self._restore_history(load)

    def discard_damaged(self, error: LoadError) -> None:
        """Go on without any data. The files stay until a full sync, so that a restart finds the damage again."""
        log.warning("%s. This node serves nothing until it has a good copy from another.", str(error).rstrip("."))
        self.context.state.is_damaged = True
        self.append_only.files.has_own_data |= self._config.appendonly or isinstance(self.loading, AofLoad)
        self.append_only.files.renew_id()  # The damage may be a file with another node's ID.
        self._clear()
        self.context.journal.load_aux({})
        self.persistence.reset_changes(0)
        self._set_loading(None)

    def _clear(self) -> None:
        self.context.keyspace.flush()
        self.functions.flush()
        metadata.load_aux(self.context.keyspace, {})

    async def _run(self, load: FileLoad | AofLoad) -> None:
        with self.reactor.without_lingering():
            for keys in load.steps():
                await trio.sleep(max(0, keys * self._config.key_load_delay) / 1e6)

    def _aof_load(self, saved_bytes: int = 0) -> AofLoad:
        return AofLoad(
            self.context, self.append_only.files, self.create_client, self.load_functions, saved_bytes=saved_bytes
        )

    def _file_load(self, *, may_replace: bool = False) -> FileLoad:
        config = self._config
        # A replica keeps expired keys until its primary sends DEL. A cluster node may yet turn out to be one.
        keeps_expired = self.context.state.is_replica or config.cluster_enabled
        expired_before_ms = None if keeps_expired else self.context.clock.unix_ms
        return FileLoad(
            self.persistence.rdb_path,
            self.context.keyspace,
            config,
            expired_before_ms=expired_before_ms,
            may_replace=may_replace,
            verify_checksum=config.rdbchecksum and self.context.state.verifies_checksums,
        )

    def load_functions(self, codes: list[bytes]) -> None:
        """Load the function libraries found in an RDB file. Raises LoadError if one has an invalid shebang."""
        try:
            self.functions.restore_saved(codes, Policy.REPLACE)
        except CommandError as error:
            raise LoadError(f"Failed loading the functions of the RDB: {error.message}") from None

    def _finish_rdb_load(self, load: FileLoad) -> None:
        self.keys_loaded = load.keys_loaded
        self.keys_expired = len(load.expired)
        self.load_functions(load.reader.functions)
        log_metadata(load.reader, self.context.clock.real_unix_ms)
        skipped = load.reader.empty_keys_skipped
        text = f"Done loading RDB, keys loaded: {load.keys_loaded}, keys expired: {self.keys_expired}"
        log.info("%s%s.", text, f", empty keys skipped: {skipped}" if skipped else "")

    def _restore_history(self, load: FileLoad | AofLoad) -> None:
        """Restore the replication ID and offset from the loaded file, which allows partial resynchronization."""
        aux = load.aux
        replid, _, branches = aux.get(b"repl-id", b"").partition(b" ")  # The AOF has `Replication.history` there.
        offset = _read_offset(load)
        database = aux.get(b"repl-stream-db", b"0")
        in_range = database.isdigit() and int(database) < len(self.context.keyspace.databases)
        if len(replid) == 40 and replid.isalnum() and offset is not None and in_range:
            self.replication.restore(replid.decode(), offset, int(database), branches or aux.get(LINEAGE_AUX, b""))
            self._journal_expired(load)
        elif isinstance(load, AofLoad):
            self.replication.guard.has_redis_aof = load.may_be_from_redis

    def _journal_expired(self, load: FileLoad | AofLoad) -> None:
        """Delete the keys that the load has skipped as expired from the replicas and the AOF, which still have them."""
        for index, key in load.expired:
            self.context.journal.append(index, [b"DEL", key])

    def reload(self, *, save: bool = True, flush: bool = True, merge: bool = False) -> bool:
        """Save, flush and load the dataset (DEBUG RELOAD). Return whether that succeeded."""
        if save and not self.append_only.rewriting.active:
            self.persistence.kill_child()  # Its older snapshot could replace the file before that is loaded.
        if save and not self.persistence.save():
            return False
        changes = self.persistence.changes
        if flush:
            self.context.keyspace.flush()
            self.functions.flush()
        load = self._file_load(may_replace=merge)
        try:
            load.run()
            self._finish_rdb_load(load)
        except (OSError, RdbFormatError, LoadError) as error:
            log.warning("DEBUG RELOAD failed: %s", error)
            return False
        self._journal_expired(load)
        self.persistence.reset_changes(changes)
        log.info("DB reloaded by DEBUG RELOAD")
        return True

    def reload_append_only(self) -> bool:
        """Flush the dataset and load the AOF (DEBUG LOADAOF). Return whether that succeeded."""
        self.append_only.flush(force=True)
        if self.append_only.error is not None:
            return False
        journal, subscribers = self.context.journal, self.context.journal.subscribers
        for subscriber in subscribers:  # They have already seen the commands that are replayed.
            journal.unsubscribe(subscriber)
        self._set_loading(load := self._aof_load())
        try:
            self._clear()
            for _ in load.steps():
                pass
        except LoadError as error:
            log.warning("%s", error)
            return False
        finally:
            self._set_loading(None)
            for subscriber in subscribers:
                journal.subscribe(subscriber)
            self.persistence.reset_changes(0)
        return True

    def info(self) -> dict[str, str | int]:
        """Return the loading fields of INFO persistence."""
        load = self.loading
        fields: dict[str, str | int] = {"loading": int(load is not None), "async_loading": 0}
        if load is None:
            return fields
        elapsed_seconds = (self.context.clock.monotonic_ms - load.started.monotonic_ms) // 1000
        remaining_bytes = load.bytes_total - load.bytes_loaded
        memory = load.aux.get(b"used-mem", b"")
        return fields | {
            "loading_start_time": load.started.unix_ms // 1000,
            "loading_total_bytes": load.bytes_total,
            "loading_rdb_used_mem": int(memory) if memory.isdigit() else 0,
            "loading_loaded_bytes": load.bytes_loaded,
            "loading_loaded_perc": f"{load.bytes_loaded * 100 / max(1, load.bytes_total):.2f}",
            "loading_eta_seconds": elapsed_seconds * remaining_bytes // (load.bytes_loaded + 1),
        }


def _read_offset(load: FileLoad | AofLoad) -> int | None:
    offset = load.aux.get(b"repl-offset", b"")
    return int(offset) if offset.isdigit() else None


def _reject(client: Client, command: Command, args: list[bytes]) -> CommandError | None:
    return None if client.flags & CLIENT_PRIMARY else _LOADING  # Scripts in the AOF call commands.
