"""The AOF manifest: Redis's format, parse errors, and changes made by a rewrite."""

import pytest
from pyredis_cluster.node.persistence.aof.manifest import LINE_MAX_BYTES, Manifest, ManifestError

LINE = b"file appendonly.aof.1.incr.aof seq 1 type i\n"


def test_rewrite_marks_earlier_files_as_history() -> None:
    manifest = Manifest().with_base("a b", is_rdb=True, kept=0).with_increment("a b").with_increment("a b")
    assert [entry.number for entry in manifest.files] == [1, 1, 2]
    rewritten = manifest.with_base("a b", is_rdb=False, kept=1)
    assert rewritten.text() == (
        b'file "a b.2.base.aof" seq 2 type b\n'
        b'file "a b.1.incr.aof" seq 1 type h\nfile "a b.1.base.rdb" seq 1 type h\n'
        b'file "a b.2.incr.aof" seq 2 type i\n'
    )
    assert Manifest.parse(rewritten.text()) == rewritten
    assert [entry.name for entry in rewritten.without_history().files] == ["a b.2.base.aof", "a b.2.incr.aof"]


def test_comments_and_unknown_keys_are_ignored() -> None:
    manifest = Manifest.parse(b"# by hand\n" + LINE.replace(b"\n", b" startoffset 17\n"))
    assert manifest.text() == LINE


@pytest.mark.parametrize(
    ("data", "reason", "line"),
    [
        (b"", "Found an empty AOF manifest", 0),
        (LINE + b"\n" + LINE, "Invalid AOF manifest file format", 2),
        (LINE[:-1], "The AOF manifest file contains too long line", 1),
        (b"file " + b"a" * LINE_MAX_BYTES + b" seq 1 type i\n", "The AOF manifest file contains too long line", 1),
        (LINE.replace(b"type i", b"type x"), "Unknown AOF file type", 1),
        (LINE.replace(b"file ", b"filx "), "Invalid AOF manifest file format", 1),
        (LINE.replace(b"seq 1", b"seq 0"), "Invalid AOF manifest file format", 1),
        (LINE.replace(b"file ", b"file ../"), "File can't be a path, just a filename", 1),
        (LINE + LINE, "Found a non-monotonic sequence number", 2),
        (LINE.replace(b"type i", b"type b") * 2, "Found duplicate base file information", 2),
    ],
)
def test_errors_have_the_redis_message_and_line_number(data: bytes, reason: str, line: int) -> None:
    with pytest.raises(ManifestError) as error:
        Manifest.parse(data)
    assert (error.value.reason, error.value.line) == (reason, line)


def test_new_increment_does_not_take_the_name_of_a_history_file() -> None:
    rewritten = Manifest().with_increment("a").with_base("a", is_rdb=True, kept=0)
    assert Manifest.parse(rewritten.text()).with_increment("a").increments[0].name == "a.2.incr.aof"
