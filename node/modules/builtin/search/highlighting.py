"""The HIGHLIGHT and SUMMARIZE options of FT.SEARCH."""

from bisect import bisect_left
from collections.abc import Sequence, Set
from typing import Final, NamedTuple

from pyredis_cluster.node.modules.api import CommandError, decode_text, encode_text

from .analysis import locate_words, stem_term
from .arguments import Arguments
from .deadline import Deadline

MARKUP_BYTES_MAX: Final = 256


class Highlight(NamedTuple):
    """Puts tags around the matching words of `fields`, or of all TEXT fields if that is empty."""

    fields: Sequence[bytes] = ()
    open_tag: bytes = b"<b>"
    close_tag: bytes = b"</b>"


class Summary(NamedTuple):
    """Reduces `fields`, or all TEXT fields, to some fragments of `length` words around the matching words."""

    fields: Sequence[bytes] = ()
    fragments: int = 3
    length: int = 20
    separator: bytes = b"... "


def _take_markup(args: Arguments, option: str) -> bytes:
    if len(markup := args.take(option)) > MARKUP_BYTES_MAX:
        raise CommandError(f"Bad arguments for {option}: longer than {MARKUP_BYTES_MAX} bytes")
    return markup


def parse_highlight(args: Arguments) -> Highlight:
    options = Highlight()
    while True:
        if args.accept("FIELDS"):
            options = options._replace(fields=args.take_counted("FIELDS"))
        elif args.accept("TAGS"):
            options = options._replace(open_tag=_take_markup(args, "TAGS"), close_tag=_take_markup(args, "TAGS"))
        else:
            return options


def parse_summary(args: Arguments) -> Summary:
    options = Summary()
    while True:
        if args.accept("FIELDS"):
            options = options._replace(fields=args.take_counted("FIELDS"))
        elif args.accept("FRAGS"):
            options = options._replace(fragments=args.take_integer("FRAGS", 1))
        elif args.accept("LEN"):
            options = options._replace(length=args.take_integer("LEN", 1))
        elif args.accept("SEPARATOR"):
            options = options._replace(separator=_take_markup(args, "SEPARATOR"))
        else:
            return options


class MarkedText:
    """A field's value, and which of its words match a query."""

    def __init__(self, value: bytes, terms: Set[str], language: str, deadline: Deadline, *, is_stemmed: bool) -> None:
        self._text = decode_text(value)
        self._words = [*deadline.watch(locate_words(self._text, language))]
        self._hits = [
            position
            for position, (word, _, _) in enumerate(self._words)
            if word in terms or (is_stemmed and stem_term(word, language) in terms)
        ]

    def render(self, highlight: Highlight | None, summary: Summary | None) -> bytes:
        if summary is None or not self._words:
            return self._render_span(0, len(self._text), self._hits, highlight)
        if not self._hits:
            return encode_text(self._text[: self._words[: summary.fragments * summary.length][-1][2]])
        groups = sorted(self._group_hits(summary.length), key=self._rate, reverse=True)[: summary.fragments]
        groups.sort()
        parts, last = [], -1
        for hits, limit in zip(groups, [*(group[0] for group in groups[1:]), len(self._words)], strict=True):
            margin = (summary.length - (hits[-1] - hits[0] + 1)) // 2
            first, last = max(hits[0] - margin, last + 1), min(hits[-1] + margin, limit - 1)
            shown = self._hits[bisect_left(self._hits, first) : bisect_left(self._hits, last + 1)]
            fragment = self._render_span(self._words[first][1], self._words[last][2], shown, highlight)
            parts += [b" ".join(fragment.split()), summary.separator]
        return b"".join(parts)

    def _group_hits(self, length: int) -> list[list[int]]:
        groups: list[list[int]] = []
        for position in self._hits:
            if not groups or position - groups[-1][0] >= length:
                groups.append([])
            groups[-1].append(position)
        return groups

    def _rate(self, hits: list[int]) -> tuple[int, int]:
        return len({self._words[position][0] for position in hits}), len(hits)

    def _render_span(self, start: int, end: int, hits: list[int], highlight: Highlight | None) -> bytes:
        text, parts = self._text, []
        if highlight:
            for _, left, right in map(self._words.__getitem__, hits):
                parts += [
                    encode_text(text[start:left]),
                    highlight.open_tag,
                    encode_text(text[left:right]),
                    highlight.close_tag,
                ]
                start = right
        return b"".join([*parts, encode_text(text[start:end])])
