"""Replay of databases that the target lacks, of module commands, and of commands with an uncertain result."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from random import Random
from typing import Any

import pytest
from pyredis_cluster.client.protocol.resp import encode_command
from pyredis_cluster.errors import OperatorError
from pyredis_cluster.gossip.model.slots import SLOT_COUNT
from pyredis_cluster.importer.destination import Destination, Position
from pyredis_cluster.importer.errors import CopyNeeded
from pyredis_cluster.importer.libraries import Marker, mark
from pyredis_cluster.importer.modules import TargetCommands
from pyredis_cluster.importer.refetch import UncertainKeys
from pyredis_cluster.importer.replay import Replayer
from pyredis_cluster.importer.stream import StreamEntry
from pyredis_cluster.node.commands.table import discover
from pyredis_cluster.testing import LocalCluster

from tests.support.node import Node
from tests.support.processes import Processes

from .support import SOURCE_OPTIONS, Importer, command, contents, ports_of, servers, url
from .test_copy import write
from .test_versions import HIMPORT_PAYLOAD

SLOTS = range(SLOT_COUNT)
MODULE_WRITES = """
    JSON.MSET a $ {"n":1,"l":[1],"s":"x","t":true} b $ {"x":1,"y":2,"z":[1]} c $ 3 | JSON.MSET a $.n 2 b $.x 2 a $.m 3
    JSON.SET c $ 4 | JSON.ARRAPPEND a $.l 2 3 | JSON.ARRINSERT a $.l 0 4 | JSON.ARRPOP a $.l | JSON.ARRTRIM a $.l 0 1
    JSON.CLEAR b $.z | JSON.DEL b $.x | JSON.FORGET b $.y | JSON.MERGE b $ {"m":1} | JSON.NUMINCRBY a $.n 1
    JSON.NUMMULTBY a $.n 2 | JSON.STRAPPEND a $.s "y" | JSON.TOGGLE a $.t
    BF.RESERVE bf 0.01 10 | BF.ADD bf a | BF.MADD bf b c | BF.INSERT bf ITEMS d
    CF.RESERVE cf 100 | CF.ADD cf a | CF.ADDNX cf b | CF.INSERT cf ITEMS c | CF.INSERTNX cf ITEMS d | CF.DEL cf a
    CMS.INITBYDIM {c}1 10 2 | CMS.INITBYDIM {c}2 10 2 | CMS.INITBYPROB cms 0.1 0.1 | CMS.INCRBY {c}2 a 1
    CMS.MERGE {c}1 2 {c}1 {c}2 WEIGHTS 1 2 | TOPK.RESERVE topk 2 | TOPK.ADD topk a b c | TOPK.INCRBY topk c 5
    TDIGEST.CREATE {t}1 | TDIGEST.ADD {t}1 1 2 | TDIGEST.MERGE {t}2 1 {t}1 | TDIGEST.RESET {t}1
    VADD v VALUES 2 1 2 a | VADD v VALUES 2 3 1 b | VSETATTR v a {} | VREM v b
    TS.CREATE {s}1 | TS.ADD {s}2 1 1 | TS.CREATERULE {s}2 {s}1 AGGREGATION avg 5 | TS.MADD {s}2 2 2 {s}2 9 3
    TS.INCRBY {s}2 1 | TS.DECRBY {s}2 3 | TS.DEL {s}2 2 2 | TS.ALTER {s}1 LABELS a b | TS.DELETERULE {s}2 {s}1
    FT.SUGADD s a 1 | FT.SUGADD s b 1 | FT.SUGDEL s a | FT.CREATE i SCHEMA t TEXT | FT.ALTER i SCHEMA ADD u TAG
    FT.ALIASADD x i | FT.ALIASUPDATE x i | FT.ALIASDEL x | FT.SYNUPDATE i g a b | FT.DROPINDEX i
"""


def split_lines(text: str) -> list[str]:
    return [line.strip() for line in text.strip().replace("\n", "|").split("|")]


class Source:
    """A source that replicates writes as they were sent. It also serves as the importer's link to it."""

    def __init__(self) -> None:
        self.node = Node(enable_debug_command="yes")
        self.pending: list[StreamEntry] = []
        self.writes_before_info: list[str] = []
        self._offset = 0
        self._importer = self.node.connect()

    def write(self, text: str) -> None:
        for line in split_lines(text):
            args = line.encode().split()
            if not self.node.run(*args).startswith(b"-"):
                self._offset += 1
                self.pending.append((args, encode_command(args), self._offset))

    def take(self, count: int | None = None) -> list[StreamEntry]:
        entries = self.pending[:count]
        del self.pending[:count]
        return entries

    def call(self, *args: Any) -> Any:
        if args[0] == "INFO":
            while self.writes_before_info:
                self.write(self.writes_before_info.pop())
            return b"master_replid:id\r\nmaster_repl_offset:%d\r\n" % self._offset
        return self.node.ask(*args, client=self._importer)

    def pipeline(self, commands: Any, timeout_ms: float) -> list[Any]:
        return [self.call(*args) for args in commands]


@pytest.fixture
def source() -> Source:
    return Source()


@pytest.fixture
def replayer(source: Any, target: LocalCluster) -> Iterator[Replayer]:
    def map_database(database: int) -> int:
        if database >= 8:
            raise OperatorError(f"no database {database}")
        return database

    cluster = servers(*ports_of(target))
    with cluster.read() as layout, ExitStack() as stack:
        mark(layout, Marker(1, ""))
        destination, commands = Destination(SLOTS, layout, stack), TargetCommands(discover(), cluster)
        yield Replayer(destination, Position("id", 0, 0), SLOTS, map_database, commands, UncertainKeys(source, "id"))


def is_resumable(target: LocalCluster) -> bool:
    with servers(*ports_of(target)).read() as layout, ExitStack() as stack:
        return bool(Destination(SLOTS, layout, stack).positions)


def test_commands_that_store_nothing_in_a_missing_database_are_skipped(
    source: Source, replayer: Replayer, target: LocalCluster
) -> None:
    source.write("SET a 1 | SELECT 9 | FLUSHDB | DEL a | UNLINK a b | SWAPDB 9 10 | PUBLISH c x | FUNCTION FLUSH")
    source.write("MULTI | flushdb ASYNC | SELECT 0 | INCR a | EXEC")
    replayer.apply(source.take())
    assert target.primary_for("a", 0).call("GET", "a") == b"2"
    source.write("SELECT 9 | FLUSHALL")
    replayer.apply(source.take())
    assert target.primary_for("a", 0).call("GET", "a") is None


@pytest.mark.parametrize("lines", ["SELECT 9 | SET a 1", "MOVE a 9", "COPY a a DB 9", "SWAPDB 0 9"])
def test_data_in_a_missing_database_is_not_skipped(source: Source, replayer: Replayer, lines: str) -> None:
    source.write(f"SET a 1 | {lines}")
    with pytest.raises(CopyNeeded) if "SWAPDB" in lines else pytest.raises(OperatorError, match="no database 9"):
        replayer.apply(source.take())


def test_only_commands_with_independent_keys_are_split(
    source: Source, replayer: Replayer, target: LocalCluster
) -> None:
    source.write("MSETEX 3 a 1 b 2 {a}c 3 NX PXAT 99999999999999")
    replayer.apply(source.take())
    for key in ("a", "b", "{a}c"):
        assert target.primary_for(key, 0).call("PEXPIRETIME", key) == 99999999999999
    source.write("CMS.INITBYDIM x 10 2 | CMS.INITBYDIM y 10 2 | CMS.MERGE x 1 y")
    with pytest.raises(OperatorError, match="in different slots"):
        replayer.apply(source.take())


def test_uncertain_keys_converge_however_far_the_replay_lags(
    source: Source, replayer: Replayer, target: LocalCluster
) -> None:
    rng, owner, keys = Random(1), target.primary_for("t", 0), [f"{{t}}{number}" for number in range(4)]
    source.node.ask("SADD", "{t}s", *"cabed")
    owner.call("SADD", "{t}s", *"debac")
    templates = split_lines("""
        SORT {t}s BY {t}w* ALPHA STORE $1 | SORT {t}s BY {t}w* ALPHA LIMIT 1 2 STORE $1 | SORT $1 BY nosort STORE $2
        RPUSH $1 x | LPOP $1 | LMOVE $1 $2 LEFT RIGHT | RENAME $1 $2 | COPY $1 $2 REPLACE | DEL $1 other
    """)
    templates += ["MOVE $1 1", "SELECT 1 | COPY $1 $2 DB 0 REPLACE | SELECT 0", "SELECT 1 | FLUSHDB | SELECT 0"]
    # After these, the length, existence or type of a key depends on the order of ties.
    templates += [
        f"SORT {{t}}s BY {{t}}w* ALPHA LIMIT 0 1 STORE $1 | {rest}"
        for rest in ("LINSERT $1 BEFORE c x | LSET $1 1 y", "LREM $1 0 c | INCR $1", "LREM $1 0 c | SETNX $1 7")
    ]
    source.write("RPUSH {t}n 0 1 2 3")
    for _ in range(60):
        for template in rng.choices(templates, k=8):
            source.write(template.replace("$1", rng.choice(keys)).replace("$2", rng.choice(keys)))
            replayer.apply(source.take(rng.randrange(3)))
        source.write("SORT {t}n GET {t}* STORE {t}get | SORT {t}n BY {t}* STORE {t}by")
        replayer.apply(source.take())
        assert replayer.is_exact
        digest = "DEBUG", "DIGEST-VALUE", *keys, "{t}get", "{t}by"
        assert owner.call(*digest) == source.node.ask(*digest)


@pytest.mark.parametrize("options", ["BY w*", "GET *{t}", "GET w*->{t}", "BY nosort GET {u}*"])
def test_sort_pattern_that_can_leave_the_slot_stops_the_import(
    source: Source, replayer: Replayer, options: str
) -> None:
    source.write("RPUSH {t}l 1 | SORT {t}l BY nosort BY unused* STORE unused* STORE by STORE {t}o")
    replayer.apply(source.take())
    source.write(f"SORT {{t}}l {options} STORE {{t}}o")
    with pytest.raises(OperatorError, match="in different slots"):
        replayer.apply(source.take())


@pytest.mark.parametrize("line", ["SORT {t}g BY {t}w* ALPHA", "GEORADIUS {t}g 0 0 1 km COUNT 1"])
def test_import_cannot_resume_while_a_key_is_uncertain(
    source: Source, replayer: Replayer, target: LocalCluster, line: str
) -> None:
    source.write(f"GEOADD {{t}}g 0 0 a 0 0 b | {line} STORE {{t}}o | PING")
    replayer.apply(source.take(2))
    assert not is_resumable(target)
    replayer.apply(source.take())
    assert is_resumable(target)


@pytest.mark.parametrize("line", ["FLUSHDB", "LPOP {t}o"])
def test_write_just_after_a_key_was_read_is_not_undone(
    source: Source, replayer: Replayer, target: LocalCluster, line: str
) -> None:
    source.write("SADD {t}s a b | SORT {t}s BY {t}w* ALPHA STORE {t}o")
    source.writes_before_info.append(line)
    while source.pending:
        replayer.apply(source.take())
    assert target.primary_for("t", 0).call("LLEN", "{t}o") == source.node.ask("LLEN", "{t}o")


def test_every_module_write_is_followed_and_compared(
    processes: Processes, target: LocalCluster, start_import: Callable[..., Importer]
) -> None:
    source, lines = processes.node(**SOURCE_OPTIONS), split_lines(MODULE_WRITES)
    names = {
        name.decode().upper() for name, _, flags, *_ in source.call("COMMAND") if {b"module", b"write"} <= {*flags}
    }
    assert names == {line.split()[0] for line in lines} | {"BF.LOADCHUNK", "CF.LOADCHUNK", "TS._APPLY", "TS._LINK"}
    write(source, "JSON.SET document $ 1", "BF.ADD filter x")
    importer = start_import(url(source), target, "--follow")
    importer.wait_until_following([source])
    write(source, *lines, "JSON.NUMINCRBY document $ 1", "BF.ADD filter y", "SELECT 9", "FLUSHDB")
    for kind in ("bf", "cf"):
        chunk = [0]
        while (chunk := source.call(f"{kind}.SCANDUMP", kind, chunk[0]))[0]:
            source.call(f"{kind}.LOADCHUNK", f"loaded-{kind}", *chunk)
    importer.wait_until_applied([source])
    importer.kill()
    assert "copying again" not in importer.output + command("import", target, url(source))
    assert contents(*ports_of(target)) == contents(source.port)
    write(source, "JSON.SET c $ 5", "BF.ADD bf z", "CF.ADD cf z", "CMS.INCRBY cms z 1", "TOPK.ADD topk c")
    write(source, "TDIGEST.ADD {t}2 9")
    assert ", 6 differences" in command("diff", target, url(source), exit_code=1)


def test_compaction_rule_across_slots_stops_the_import(
    processes: Processes, target: LocalCluster, start_import: Callable[..., Importer]
) -> None:
    source, rule = processes.node(**SOURCE_OPTIONS), "TS.CREATERULE a b AGGREGATION sum 9"
    write(source, "TS.CREATE a", "TS.CREATE b", rule, "SAVE")
    for origin in (url(source), source.directory / "dump.rdb"):
        assert "'a' and 'b' are linked" in command("import", target, origin, exit_code=1)
        assert not contents(*ports_of(target))
    command("import", target, source.directory / "dump.rdb", "--map-db", "0:4")
    target.reset()

    write(source, "DEL b", "TS.CREATE b")  # `a` still names it, but the rule has ended.
    importer = start_import(url(source), target, "--follow")
    importer.wait_until_following([source])
    write(source, rule)
    assert "whose keys are in different slots" in importer.wait_for_exit(1)
    command("import", target, "--abandon")


def test_backup_restores_although_keys_in_different_slots_name_each_other(target: LocalCluster, tmp_path: Path) -> None:
    node = Node()
    for line in ("TS.CREATE b", "TS.CREATE c", "TS.CREATERULE b c AGGREGATION sum 9"):
        node.ask(*line.split())
    assert target.primary_for("b", 0).port == target.primary_for("c", 0).port
    for key in "bc":
        target.primary_for(key, 0).call("RESTORE", key, 0, node.ask("DUMP", key))
    command("backup", target, tmp_path / "backup")
    command("restore", target, tmp_path / "backup", "--replace")


@pytest.mark.long
def test_command_that_the_target_lacks_stops_the_import(
    processes: Processes, target: LocalCluster, start_import: Callable[..., Importer], tmp_path: Path
) -> None:
    (tmp_path / "extra.py").write_text(
        "from pyredis_cluster.modules import Module, WritableKey\n"
        "module = Module('extra')\n"
        "@module.command('extra.del', in_place=True)\n"
        "def delete(key: WritableKey) -> bool: return key.delete()\n"
    )
    source = processes.node(loadmodule=str(tmp_path / "extra.py"), **SOURCE_OPTIONS)
    importer = start_import(url(source), target, "--follow")
    importer.wait_until_following([source])
    write(source, "SET a 1", "EXTRA.DEL a")
    assert "`EXTRA.DEL a`, which this cluster does not support" in importer.wait_for_exit(1)
    command("import", target, "--abandon")


def test_restore_of_a_newer_version_is_converted(replayer: Replayer, target: LocalCluster) -> None:
    def apply(payload: bytes, offset: int) -> None:
        args = [b"RESTORE", b"key", b"0", payload, b"REPLACE"]
        replayer.apply([(args, encode_command(args), offset)])

    apply(HIMPORT_PAYLOAD, 1)
    assert target.primary_for("key").call("HGETALL", "key") == [b"f", b"v"]
    with pytest.raises(OperatorError, match="`RESTORE key` cannot be imported: unknown RDB type 99"):
        apply(b"%c%b" % (99, HIMPORT_PAYLOAD[1:]), 2)
