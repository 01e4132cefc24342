"""INFO keysizes for large databases. tests/interop compares small ones with Redis."""

from typing import Any

import pytest
from pyredis_cluster.node.server.info.key_sizes import SAMPLES, key_sizes_fields


def test_large_database_is_sampled_without_bias_from_hash_tags(node: Any) -> None:
    keyspace = node.server.keyspace
    for number in range(10_000):
        keyspace.databases[0].set(b"spread:%d" % number, b"x")
        keyspace.databases[0].set(b"{tag}:%d" % number, b"x" * 16)
    fields = key_sizes_fields(keyspace)
    assert fields["db0_distrib_sampled_keys"] == str(SAMPLES)
    bins = dict(part.split("=") for part in str(fields["db0_distrib_strings_sizes"]).split(","))
    assert {size: int(count) for size, count in bins.items()} == pytest.approx({"1": 10_000, "16": 10_000}, rel=0.25)


def test_named_section_counts_every_key(node: Any) -> None:
    node.ask("MSET", "rare", "x" * 64, *(word for number in range(5000) for word in (number, "x")))
    assert node.ask("INFO", "keysizes") == b"# Keysizes\r\ndb0_distrib_strings_sizes:1=5000,64=1\r\n"
    assert b"db0_distrib_sampled_keys" in node.ask("INFO", "all")
