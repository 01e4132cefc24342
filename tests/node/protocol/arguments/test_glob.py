"""Glob matching, checked against a direct port of Redis's stringmatchlen."""

from time import thread_time

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pyredis_cluster.node.protocol.arguments import glob
from pyredis_cluster.node.protocol.arguments.glob import COMPILED_MAX_BYTES, check_patterns, matcher, matches
from pyredis_cluster.node.protocol.errors import CommandError


def _class_matches(pattern: bytes, at: int, byte: int, fold: bool) -> tuple[bool, int]:
    """Return whether the class at `at` matches the byte, and the position after the class."""

    def folded(value: int) -> int:
        return value + 32 if fold and 65 <= value <= 90 else value

    def signed(value: int) -> int:
        return value - 256 if value > 127 else value

    negated = pattern[at : at + 1] == b"^"
    at += negated
    found = False
    while at < len(pattern):
        if pattern[at] == 92 and len(pattern) - at >= 2:
            at += 1
            found |= pattern[at] == byte
        elif pattern[at] == 93:
            break
        elif len(pattern) - at >= 3 and pattern[at + 1] == 45:
            low, high = sorted((signed(pattern[at]), signed(pattern[at + 2])))
            found |= folded(low) <= signed(folded(byte)) <= folded(high)
            at += 2
        else:
            found |= folded(pattern[at]) == folded(byte)
        at += 1
    return found != negated, at + 1


def oracle(pattern: bytes, text: bytes, fold: bool) -> bool:
    """Match recursively by Redis's rules, without its optimizations."""

    def match(at: int, rest: int) -> bool:
        if at == len(pattern):
            return rest == len(text)
        if pattern[at] == 42:
            return any(match(at + 1, more) for more in range(rest, len(text) + 1))
        if rest == len(text):
            return False
        if pattern[at] == 63:
            return match(at + 1, rest + 1)
        if pattern[at] == 91:
            taken, after = _class_matches(pattern, at + 1, text[rest], fold)
            return taken and match(min(after, len(pattern)), rest + 1)
        if pattern[at] == 92 and len(pattern) - at >= 2:
            at += 1
        mine, theirs = pattern[at : at + 1], text[rest : rest + 1]
        return (mine.lower() == theirs.lower() if fold else mine == theirs) and match(at + 1, rest + 1)

    return match(0, 0) if text else not pattern


@given(
    st.lists(st.sampled_from([*b"*?[]^-\\abAZz\xe9\x7f"]), max_size=9).map(bytes),
    st.lists(st.sampled_from([*b"abAZz*[]-\\^\xe9\x7f\x90"]), max_size=7).map(bytes),
    st.booleans(),
)
def test_matching_agrees_with_reference_implementation(pattern: bytes, text: bytes, nocase: bool) -> None:
    assert matches(pattern, text, nocase) == oracle(pattern, text, nocase)


@pytest.mark.parametrize(
    ("pattern", "text", "expected"),
    [
        (b"*", b"anything", True),
        (b"*", b"", False),
        (b"h?llo", b"hello", True),
        (b"h*llo", b"hllo", True),
        (b"h[^e]llo", b"hello", False),
        (b"h[a-b]llo", b"hbllo", True),
        (b"h[b-a]llo", b"hallo", True),
        (b"a\\*c", b"a*c", True),
        (b"a\\", b"a\\", True),
        (b"[abc", b"c", True),
        (b"[", b"[", False),
        (b"[^", b"x", True),
        (b"*\n*", b"a\nb", True),
        (b"user:*", b"user:1", True),
        (b"user:*", b"User:1", False),
        (b"foo{t}*", b"foo{t}bar", True),
    ],
)
def test_documented_examples(pattern: bytes, text: bytes, expected: bool) -> None:
    assert matches(pattern, text) is expected


def test_nocase_ignores_case() -> None:
    assert matches(b"MAX*[A-C]", b"maxmemoryb", nocase=True)
    assert not matches(b"MAX*[A-C]", b"maxmemoryb")


@pytest.mark.parametrize(
    ("pattern", "text"),
    [
        (b"a*" * 1000 + b"b", b"a" * 20_000),
        (b"*a" * 2000 + b"b", b"a" * 5000),
        (b"*?" * 50_000, b"a" * 49_999),
        (b"[^a]" * 5000, b"a"),
    ],
    ids=lambda value: repr(value[:4]),
)
def test_hostile_patterns_take_bounded_time(pattern: bytes, text: bytes) -> None:
    started = thread_time()
    assert not matches(pattern, text)
    assert thread_time() - started < 5


@given(
    st.lists(st.sampled_from([*b"**abA"]), max_size=9).map(bytes),
    st.lists(st.sampled_from([*b"aabA"]), max_size=7).map(bytes),
    st.booleans(),
)
def test_patterns_of_stars_and_literals_agree_with_reference(pattern: bytes, text: bytes, nocase: bool) -> None:
    assert matches(pattern, text, nocase) == oracle(pattern, text, nocase)


def test_long_patterns_of_an_administrator_are_compiled_once(monkeypatch: pytest.MonkeyPatch) -> None:
    texts = {b"[a]" * 500: b"a" * 500, b"[b]" * 500: b"b" * 500}
    assert all(map(matches, texts, texts.values()))
    monkeypatch.delattr(glob, "_translate")
    assert all(map(matches, texts, texts.values()))


@pytest.mark.parametrize("unit", [b"a?", b"[a]", b"\\a", b"[*"])
def test_pattern_that_is_expensive_to_compile_is_rejected(unit: bytes) -> None:
    pattern = unit * (COMPILED_MAX_BYTES // len(unit))
    matcher(pattern)
    with pytest.raises(CommandError, match="pattern is too long"):
        matcher(pattern + unit)
    with pytest.raises(CommandError, match="send fewer at a time"):
        check_patterns([pattern] * 17)


@pytest.mark.parametrize("unit", [b"a", b"a*", b"*?"])
def test_pattern_that_is_cheap_to_compile_may_be_long(unit: bytes) -> None:
    assert matcher(unit * 50_000)(b"a" * 50_000)
