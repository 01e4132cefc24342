"""Words in any language: splitting, case folding, patterns and positions."""

# ruff: noqa: RUF001

import json
import unicodedata
from itertools import product
from random import Random

import pytest
from pyredis_cluster.node.modules.builtin.search import analysis, positions

from tests.support.node import Node

from .support import ask, find

SPELLINGS = {
    "arabic": "كتاب كتـــاب",
    "armenian": "ինչպես ԻՆՉՊԵՍ ինչպե՞ս",
    "catalan": "col·legi COL·LEGI",
    "english": "fir FIR ﬁr fi\xadr \ufefffir\u200e",
    "french": "œillère ŒILLÈRE",
    "german": "Straße STRASSE STRAẞE",
    "greek": "οδός ΟΔΟΣ Οδός",
    "hindi": "\u095bिंदगी",
    "russian": "ёжик ЁЖИК",
    "tamil": "மொழி",
    "turkish": "ışıktaki IŞIKTAKİ Işıktaki",
}
WORDS = [
    *" ".join(SPELLINGS.values()).split(),
    *["3.11", " -5 ", "1.2.3", "3.11rc1", "v2.0", "1,000", "2024-01-15", "covid-19"],
    *["baker’s", "the", "running", "a_b", "İzmir", "🍕", "❤️", "m²", "c++", "x≠y", "Ⓜ️", "ταΐζω"],
]
SEPARATORS = " \n,.!?/&#“”„«»‘’—–…¿¡،؟।։־、，€™°\xa0\u2009\u200b\u3000"


@pytest.mark.parametrize("language", sorted(analysis.LANGUAGES))
def test_plain_text_finds_itself(language: str) -> None:
    node, rng = Node(), Random(language)
    ask(node, "FT.CREATE", "idx", *rng.choice([("LANGUAGE", language), ("LANGUAGE_FIELD", "l")]), "SCHEMA", "t", "TEXT")
    for _ in range(8):
        noise = "".join(chr(rng.randrange(0x80, 0x3100)) for _ in range(4))
        text = "".join(word + rng.choice(SEPARATORS) for word in rng.sample([noise, "larch", *rng.sample(WORDS, 4)], 6))
        node.ask("HSET", "k", "t", text, "l", language)
        for query in text, f'"{unicodedata.normalize("NFD", text)}"', f'"{text}"', "$text", "larch":
            assert find(node, query, "PARAMS", 2, "text", text) == "k", text
        assert find(node, text, "DIALECT", 1, "SLOP", 0, "INORDER") == "k", text
        assert find(node, f"{text} 3.12") == "", text
        assert b"larch" in ask(node, "FT.EXPLAIN", "idx", text)


@pytest.mark.parametrize("language", analysis.FOLDINGS)
def test_words_depend_on_neither_encoding_nor_case(language: str) -> None:
    for character in map(chr, range(0x80, 0x3100)):
        forms = {character, unicodedata.normalize("NFD", character), unicodedata.normalize("NFC", character)}
        is_turkish_i = character == "ı" or (language == "turkish" and "I" in character.upper())
        if not is_turkish_i:
            forms |= {character.upper(), character.lower(), character.title()}
        if len(forms) > 1:
            assert len({(*analysis.fold_words(f"x{each}y", language),) for each in forms}) == 1, ascii(character)


def test_text_with_apostrophes_finds_itself() -> None:
    node = Node()
    ask(node, "FT.CREATE", "idx", "SCHEMA", "t", "TEXT")
    for words in product(["l'huile", "qu'à", "dogs'", "'tis", "rock'n'roll", "'n'", "90's"], repeat=2):
        node.ask("HSET", "k", "t", text := " ".join(words))
        assert find(node, text) == find(node, text, "DIALECT", 1) == "k", text
    node.ask("HSET", "k", "t", "dogs and red cats")
    assert find(node, "dogs' cats red'") == find(node, "'red cats'") == "k"
    assert find(node, "'cats red'") == ""


def test_emoji_finds_itself() -> None:
    node = Node()
    ask(node, "FT.CREATE", "idx", "SCHEMA", "t", "TEXT")
    for emoji in [*"⌚⏰◾⭐", *(f"{each}\ufe0f" for each in "©‼™ℹ↔⌨⏏Ⓜ▶☀⤴〰㊗🅰"), "#\ufe0f\u20e3"]:
        node.ask("HSET", "k", "t", f"go {emoji}!")
        assert find(node, emoji) == find(node, f'"go {emoji}"') == "k", emoji


@pytest.mark.parametrize("language", SPELLINGS)
def test_spellings_of_a_word_match_each_other(language: str) -> None:
    node, words = Node(), SPELLINGS[language].split()
    ask(node, "FT.CREATE", "idx", "LANGUAGE", language, "SCHEMA", "t", "TEXT", "NOSTEM")
    for stored, word in product({*words, *(unicodedata.normalize("NFD", each) for each in words)}, repeat=2):
        node.ask("HSET", "k", "t", f"“{stored}”")
        [_, _, [_, marked]] = ask(node, "FT.SEARCH", "idx", f"{word} {word}* %x{word}%", "HIGHLIGHT")
        assert marked.count(b"<b>") == 1 and marked.endswith("</b>”".encode())


def test_expansions_count_only_in_the_fields_of_a_clause() -> None:
    node = Node()
    node.ask("CONFIG", "SET", "search-max-prefix-expansions", 2)
    ask(node, "FT.CREATE", "idx", "SCHEMA", "name", "TEXT", "sku", "TEXT")
    node.ask("HSET", "k", "name", "skier", "sku", "sk1er sk2er sk3er")
    for pattern in "sk*", "*er", "%skxer%", "w'sk?er'":
        assert find(node, f"@name:{pattern}") == find(node, pattern, "INFIELDS", 1, "name") == "k"
        assert "more than 2 terms" in str(ask(node, "FT.SEARCH", "idx", pattern, "DIALECT", 2))


@pytest.mark.parametrize("searched_words_max", [0, 16])
def test_slop_equals_a_scan_and_stems_no_document(searched_words_max: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(positions, "_SEARCHED_WORDS_MAX", searched_words_max)
    node, rng = Node(), Random(0)
    ask(node, "FT.CREATE", "idx", "ON", "JSON", "LANGUAGE_FIELD", "$.l", "SCHEMA", "$.a", "TEXT", "$.b", "TEXT")
    gaps = {}
    for _ in range(60):
        key, language = rng.choice("xyz"), rng.choice(["english", "russian"])
        a, b, c = (rng.choices(["run", "runs", "running", "cat", "cats", "dog"], k=2) for _ in range(3))
        node.ask("JSON.SET", key, "$", json.dumps({"l": language, "a": [" ".join(a), " ".join(b)], "b": " ".join(c)}))
        stems = [word[:3] if language == "english" else word for word in [*a, *[""] * 99, *b, *c]]
        runs, cats = ([at for at, each in enumerate(stems) if each == stem] for stem in ("run", "cat"))
        gaps[key] = min((abs(run - cat) - 1 for run, cat in product(runs, cats)), default=999)
        find(node, "*")
        with monkeypatch.context() as patch:
            patch.delattr(analysis, "_load_stemmer")  # The query's own words are too short to need it.
            for slop in max(gaps[key] - 1, 0), gaps[key] % 999:
                found = find(node, "run cat", "SLOP", slop, "SCORER", rng.choice(["BM25", "TFIDF"]))
                assert found.split() == sorted(each for each in gaps if gaps[each] <= slop)


@pytest.mark.parametrize("dialect", [1, 2])
def test_minimum_lengths_count_bytes(dialect: int) -> None:
    node = Node()
    ask(node, "FT.CREATE", "idx", "LANGUAGE", "russian", "SCHEMA", "t", "TEXT", "g", "TAG")
    node.ask("HSET", "k", "t", "김하늘 éa еды", "g", "김하늘,éa")
    for pattern in "김*", "*늘", "*하*", "é*":
        assert find(node, pattern, "DIALECT", dialect) == find(node, f"@g:{{{pattern}}}", "DIALECT", dialect) == "k"
    assert find(node, "еда", "DIALECT", dialect) == find(node, "$p*", "PARAMS", 2, "p", "김") == "k"
    assert find(node, "*a", "DIALECT", dialect) == find(node, "@g:{*a}", "DIALECT", dialect) == ""


@pytest.mark.parametrize("dialect", [1, 2, 3, 4])
def test_word_with_punctuation_is_one_term(dialect: int) -> None:
    node = Node()
    ask(node, "FT.CREATE", "idx", "SCHEMA", "t", "TEXT", "u", "TEXT")
    node.ask("HSET", "apart", "t", "known fact well")
    node.ask("HSET", "first", "t", "well fact")
    node.ask("HSET", "split", "t", "well fact", "u", "known")
    for mark in [*"-'’./,&+#=!?~–", "--", "://", "++-"]:
        word = f"well{mark}known"
        node.ask("HSET", "t", "t", f"a {word} fact")
        node.ask("HSET", "u", "u", word)
        expected = {
            word: "t u",
            f"{word},": "t u",
            f'"{word} fact"': "t",
            f"({word} fact)=>{{$slop: 0; $inorder: true}}": "t",
            f"-{word}": "apart first split",
            f"fact -{word}": "apart first split",
            f"@u:{word}": "u",
            f"-@u:{word}": "apart first split t",
            f"missing|{word}": "t u",
            f"well{mark}k*": "t u",
            f"-well{mark}kno*": "apart first split",
            f"@t:*ell{mark}known": "t",
            f"*l{mark}k*": "t u",
            f"%wall{mark}knwn%": "t u",
        }
        if mark not in "'?" and dialect > 1:
            expected[f"w'w?ll{mark}k*n'"] = "t u"
        assert {query: find(node, query, "DIALECT", dialect) for query in expected} == expected


@pytest.mark.parametrize("dialect", [1, 2])
def test_minus_negates_only_at_the_start_of_a_clause(dialect: int) -> None:
    node = Node()
    ask(node, "FT.CREATE", "idx", "SCHEMA", "t", "TEXT", "n", "NUMERIC")
    node.ask("HSET", "a", "t", "foo l'air built-in 5")
    node.ask("HSET", "b", "t", "foo bar l'eau 2024-01-15 10:30 ada@example.com", "n", 1)
    node.ask("HSET", "c", "t", r"e\-mail baker 世界 你好")
    expected = {
        **dict.fromkeys(["foo -bar", "foo - bar", "foo-(bar)", 'foo-"bar"', "foo-@t:bar", "(foo)-bar"], "a"),
        **dict.fromkeys(["foo -l'eau", "foo -2024-01-15", "foo-@n:[1 1]", "foo -5", "built-in*"], "a"),
        **dict.fromkeys(["foo- bar", "foo and/or bar", "foo@n:[1 1]", "bar the,", "10:30", "ada@example.com"], "b"),
        **dict.fromkeys(["ada@exa*", "ada@example.co*"], "b"),
        **dict.fromkeys(["e-mail", "e-mail.", "e-ma*", r"e\-ma*", "你好，世界"], "c"),
        "baker's": "",
    }
    assert {query: find(node, query, "DIALECT", dialect) for query in expected} == expected
