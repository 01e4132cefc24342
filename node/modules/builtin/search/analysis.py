"""Turning text into terms: tokenization, stop words and stemming."""

import re
from collections.abc import Iterator
from functools import cache
from typing import Any, Final

from pyredis_cluster.node.modules.api import decode_text

from .arguments import unsupported

# fmt: off
STOP_WORDS: Final = frozenset({
    "a", "an", "and", "are", "as", "at", "be", "but", "by", "for", "if", "in", "into", "is", "it", "no", "not", "of",
    "on", "or", "such", "that", "the", "their", "then", "there", "these", "they", "this", "to", "was", "will", "with",
})
LANGUAGES: Final = frozenset({
    "arabic", "armenian", "basque", "catalan", "danish", "dutch", "english", "finnish", "french", "german", "greek",
    "hindi", "hungarian", "indonesian", "irish", "italian", "lithuanian", "nepali", "norwegian", "portuguese",
    "romanian", "russian", "serbian", "spanish", "swedish", "tamil", "turkish", "yiddish",
})
# fmt: on

LETTER: Final = r"[^\x00-/:-@\[-^`{-\x7f\ud800-\udfff]"
"""Any character but ASCII controls, spaces and punctuation other than `_`, and bytes that are not UTF-8."""
WORD: Final = rf"(?:{LETTER}+|\\[\t-~])++"
"""A word never has a character below the tab, so those can serve as markers."""
STEM_MARK: Final = "\x02"
"""Precedes a stem, to keep it apart from the word with the same spelling."""

_STEMMED_LENGTHS: Final = range(4, 128)
_WORD: Final = re.compile(WORD)
_ESCAPE: Final = re.compile(r"\\(.)", re.DOTALL)


def unescape(text: str) -> str:
    """Remove the backslashes that escape other characters."""
    return _ESCAPE.sub(r"\1", text) if "\\" in text else text


def fold_case(text: str) -> str:
    """Return text in lower case. A sigma has one form, so that a word's prefix stays its prefix."""
    return text.lower().replace("\N{GREEK SMALL LETTER FINAL SIGMA}", "\N{GREEK SMALL LETTER SIGMA}")


def normalize_term(data: bytes) -> str:
    """Return the term for a word of a query. It cannot be mistaken for a stem."""
    return fold_case(data.decode(errors="replace")).replace(STEM_MARK, "\ufffd")


def split_words(text: str, stop_words: frozenset[str]) -> list[str]:
    """Return the words of a text in lower case, without stop words."""
    words = _WORD.findall(fold_case(text))
    if "\\" in text:
        words = [*map(unescape, words)]
    return [word for word in words if word not in stop_words]


def locate_words(text: str) -> Iterator[tuple[str, int, int]]:
    """Yield each word in lower case, including stop words, with its start and end."""
    for found in _WORD.finditer(text):
        yield unescape(fold_case(found[0])), found.start(), found.end()


def parse_language(name: bytes) -> str:
    """Return a language's name in lower case, or raise CommandError."""
    if (language := decode_text(name.lower())) not in LANGUAGES:
        raise unsupported(f"Invalid language: `{language}`")
    return language


@cache
def _load_stemmer(language: str) -> Any:
    import Stemmer

    return Stemmer.Stemmer(language, 0)  # Its cache is slower than stemming.


def stem(word: str, language: str) -> str:
    """Return a word's Snowball stem. Very short and very long words are their own stems."""
    if len(word) in _STEMMED_LENGTHS and word.isprintable():
        return _load_stemmer(language).stemWord(word) or word
    return word


def stem_term(word: str, language: str) -> str | None:
    """Return the additional term under which a word is indexed, if it differs from its stem."""
    return None if (root := stem(word, language)) == word else STEM_MARK + root
