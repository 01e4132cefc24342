"""HSCAN, SSCAN and ZSCAN return pages for the same encodings as in Redis."""

from typing import Any

import pytest

ADD_COMMANDS = {"HSCAN": "HSET", "SSCAN": "SADD", "ZSCAN": "ZADD"}


@pytest.mark.parametrize("command", ADD_COMMANDS)
@pytest.mark.parametrize("length", [1, 5, 100])
@pytest.mark.parametrize("size", [50, 129, 512, 513])
def test_only_compact_encodings_ignore_count(node: Any, command: str, length: int, size: int) -> None:
    names = [b"%0*d" % (length, number) for number in range(size)]
    width = 1 if command == "SSCAN" else 2
    node.ask(ADD_COMMANDS[command], "k", *(name for name in names for _ in range(width)))
    cursor, pages = 0, []
    while cursor != b"0":
        cursor, page = node.ask(command, "k", cursor, "COUNT", 10)
        pages.append(page[::width])
    assert sorted(name for page in pages for name in page) == sorted(names)
    if node.ask("OBJECT", "ENCODING", "k") in (b"listpack", b"intset"):
        assert len(pages) == 1
    else:
        assert max(map(len, pages)) < 50
