"""The commands and categories that this server lacks, but that Redis, Valkey or an earlier release has.

An ACL rule may name them, so that a file from such a server loads. Any other unknown name is an error, because a
mistyped `-flushal` would leave FLUSHALL allowed.
"""

from typing import Final

from ..command import CommandTable

_NAMES: Final = b"""
    @ratelimit @pathhash
    backup bitconvert bitrangeintarray bitroarop bless blmovem bzmove gcra gcrasetvalue himport lmovem saddex
    sdiffcard sexpire sexpireat sexpiretime sflush spersist spexpire spexpireat spexpiretime spttl sttl sunioncard
    trimslots zmove zmovemember
    phdel phget phgetall phmget phmset phpathcount phpathdel phpathexists phpathscan phprefixes phscan phset
    acl|delrole acl|digest acl|getrole acl|roles acl|setrole client|capa client|import-source cluster|flushslot
    config|info metadata|offer metadata|versions sentinel
    bf.load cf.compact cf.debug json.numpowby
    ts.nrange ts.nrevrange ts.querylabels ts.read timeseries.clusterset timeseries.refreshcluster
    ft.add ft.config ft.del ft.debug ft.dictadd ft.dictdel ft.dictdump ft.drop ft.get ft.mget ft.profile ft.safeadd
    ft.spellcheck ft.synadd ft.cursor|gc ft.cursor|profile ft.internal_update
    ft._aliasaddifnx ft._aliasdelifx ft._alterifnx ft._createifnx ft._debug ft._dropifx ft._dropindexifx
    _ft.config _ft.debug search.clusterinfo search.clusterrefresh search.clusterset
"""
ABSENT_NAMES: Final = frozenset(_NAMES.split())


def is_absent(name: bytes, table: CommandTable) -> bool:
    """Return whether the lower-case name in a rule, such as `trimslots` or `backup|start`, is only another server's."""
    container = name.partition(b"|")[0]
    return name not in table.original and (
        name in ABSENT_NAMES or (container in ABSENT_NAMES and container not in table.original)
    )
