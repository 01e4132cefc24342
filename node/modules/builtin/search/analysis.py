"""Turning text into terms: tokenization, stop words and stemming."""

import re
import unicodedata
from collections.abc import Iterator
from functools import cache
from typing import Any, Final, Literal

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

FOLDINGS: Final = ("english", "greek", "turkish")
"""The languages that `fold_word` tells apart. The others are like English."""


def _list_separators() -> str:
    """Return the ranges of Unicode's first plane that are controls, spaces, punctuation or symbols, except `_`."""
    categories = map(unicodedata.category, map(chr, range(1 << 16)))
    flags = bytearray(category[0] in "PSZ" or category in ("Cc", "Cs") for category in categories)
    flags[ord("_")], flags[ord("\N{ZERO WIDTH SPACE}")] = False, True
    return "".join(rf"\u{run.start():04x}-\u{run.end() - 1:04x}" for run in re.finditer(b"\1+", flags))


_EMOJI: Final = r"\u231a\u231b\u23e9-\u23fa\u24b6-\u24e9\u25fd\u25fe\u2600-\u27bf\u2b00-\u2bff\U0001f000-\U0001faff"
_SELECTED_EMOJI: Final = r"[\xa9\xae\u203c\u2049\u2122\u2194-\u25fc\u2934\u2935\u3030\u303d\u3297\u3299]\ufe0f"
"""Symbols such as the trademark sign, which only a variation selector turns into emoji."""
_ACCENT: Final = r"[\u0300-\u036f]"
"""No word begins with one, since it belongs to the preceding symbol: `=` with a combining slash is `≠`."""
_IGNORED: Final = r"[\xad\u055b\u055c\u055e\u061c\u0640\u200c-\u200f\u202a-\u202e\u2060-\u2069\ufe00-\ufe0f\ufeff]"
"""Soft hyphens, Armenian intonation marks, the Arabic tatweel, joiners, direction marks and variation selectors."""
_CATALAN_DOT: Final = "·(?<=[lL]·)(?=[lL])"
LETTER: Final = f"[^{_list_separators()}{_EMOJI}]"
_WORD_PART: Final = rf"{LETTER}+(?:{_CATALAN_DOT}|)|\\[\t-~]|{_IGNORED}"
WORD: Final = rf"(?:(?!{_IGNORED}|{_ACCENT})(?:{_WORD_PART})++|[{_EMOJI}]|{_SELECTED_EMOJI})"
"""A word never has a character below the tab, so those can serve as markers."""
STEM_MARK: Final = "\x02"
"""Precedes a stem, to keep it apart from the word with the same spelling."""

_STEMMED_BYTES_MIN: Final = 4
_STEMMED_LENGTH_MAX: Final = 127
_MARKS_MAX: Final = 32
_LONG_MARKS: Final = re.compile(rf"\W{{{_MARKS_MAX}}}")
"""Normalizing a run of accents takes quadratic time."""
_WORD: Final = re.compile(WORD)
_IGNORED_CHARACTER: Final = re.compile(_IGNORED)
_GREEK_ACCENTS: Final = re.compile(rf"(?<=[\u03b1-\u03c9]){_ACCENT}+")
_ESCAPE: Final = re.compile(r"\\(.)", re.DOTALL)
_UNESCAPED_WILDCARD: Final = re.compile(r"(\\.)|[*?]", re.DOTALL)


def unescape(text: str) -> str:
    """Remove the backslashes that escape other characters."""
    return _ESCAPE.sub(r"\1", text) if "\\" in text else text


def fold_word(word: str, language: str) -> str:
    """Return the form that a word has in any case, and however its accents are encoded."""
    if word.isascii() and language != "turkish":
        return word.lower()
    word = _IGNORED_CHARACTER.sub("", word)
    if language == "turkish":
        word = _normalize("NFC", word).replace("I", "\N{LATIN SMALL LETTER DOTLESS I}")
    word = _normalize("NFD", word).casefold().replace("i\N{COMBINING DOT ABOVE}", "i")
    if language == "greek":  # Words in capitals have no accents.
        word = _GREEK_ACCENTS.sub("", word)
    return _normalize("NFC", word)


def _normalize(form: Literal["NFC", "NFD"], word: str) -> str:
    return word if len(word) > _MARKS_MAX and _LONG_MARKS.search(word) else unicodedata.normalize(form, word)


def decode_word(data: bytes) -> str:
    """Decode a word of a query, so that it cannot be mistaken for a marker."""
    return re.sub(r"[\0-\x08]", "\ufffd", data.decode(errors="replace"))


def split_words(text: str) -> list[str]:
    """Return the words of a text, without their escapes."""
    words = _WORD.findall(text)
    return [*map(unescape, words)] if "\\" in text else words


def strip_trailing_punctuation(text: str) -> str:
    """Return a text up to the end of its last word."""
    return text if text[-1:].isalnum() else text[: max((found.end() for found in _WORD.finditer(text)), default=0)]


def split_pattern(text: str) -> list[str]:
    """Return the parts of a pattern between punctuation, with their escapes, and with `*` and `?` taken as letters."""
    masked = _UNESCAPED_WILDCARD.sub(lambda found: found[1] or "_", text)
    return [text[found.start() : found.end()] for found in _WORD.finditer(masked)]


def fold_words(text: str, language: str) -> list[str]:
    """Return the folded words of a text."""
    if text.isascii() and language != "turkish":
        return split_words(text.lower())
    return [fold_word(word, language) for word in split_words(text)]


def locate_words(text: str, language: str) -> Iterator[tuple[str, int, int]]:
    """Yield each folded word with its start and end."""
    for found in _WORD.finditer(text):
        yield fold_word(unescape(found[0]), language), found.start(), found.end()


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
    if len(word) <= _STEMMED_LENGTH_MAX and word.isprintable() and len(word.encode()) >= _STEMMED_BYTES_MIN:
        return _load_stemmer(language).stemWord(word) or word
    return word


def stem_term(word: str, language: str) -> str | None:
    """Return the additional term under which a word is indexed, if it differs from its stem."""
    return None if (root := stem(word, language)) == word else STEM_MARK + root
