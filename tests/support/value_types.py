"""Commands that create a value of each registered type, including that of the sample module."""

GROW: dict[bytes, str] = {
    b"string": "APPEND key element-{n}",
    b"list": "RPUSH key element-{n}",
    b"set": "SADD key element-{n}",
    b"zset": "ZADD key {n} element-{n}",
    b"hash": "HSET key field-{n} element-{n}",
    b"stream": "XADD key * field element-{n}",
    b"ReJSON-RL": 'JSON.MERGE key $ {{"field-{n}":"element-{n}"}}',
    b"array": "ARINSERT key element-{n}",
    b"PyBloom": "BF.ADD key element-{n}",
    b"PyCuckoo": "CF.ADD key element-{n}",
    b"PyCMS": "CMS.INCRBY key element-{n} 1",
    b"PyTopK": "TOPK.ADD key element-{n}",
    b"PyTDigest": "TDIGEST.ADD key {n}",
    b"PySuggest": "FT.SUGADD key element-{n} 1",
    b"vectorset": "VADD key VALUES 2 1 {n} element-{n}",
    b"TSDB-TYPE": "TS.ADD key {n} {n}.5",
    b"Tally": "TALLY.INCR key",
}
"""For each type, a command that creates or changes a value. A new type needs an entry here."""

CREATE: dict[bytes, str] = {
    b"PyCMS": "CMS.INITBYDIM key 20 3",
    b"PyTopK": "TOPK.RESERVE key 5",
    b"PyTDigest": "TDIGEST.CREATE key",
}
"""A command that must come first, for the types whose command in `GROW` does not create a value."""
