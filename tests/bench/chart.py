"""Draw measurements as SVG charts."""

from collections.abc import Iterator, Mapping, Sequence
from html import escape
from math import ceil, floor, log10

_WIDTH, _LEFT, _RIGHT, _TOP, _ROW = 720, 130, 50, 64, 15
_PIPELINED, _UNPIPELINED = "#8cb8e8", "#17457a"
_COLUMNS, _PANEL_WIDTH, _PANEL_HEIGHT, _PLOT_WIDTH, _PLOT_HEIGHT = 3, 240, 165, 180, 110
_LINE_COLORS = "#17457a", "#e08214", "#1b9e77", "#c33"

Line = dict[float, float]
"""The y for each x."""


def render_chart(ratios: Mapping[str, tuple[float, float]]) -> str:
    """Draw one row per workload, the worst first, given its ratios to Redis without and with pipelining."""
    limit = ceil(max(map(max, ratios.values())))
    unit = (_WIDTH - _LEFT - _RIGHT) / limit
    bottom = _TOP + _ROW * len(ratios)
    parts = [
        _open_svg(bottom + 10),
        f'<text x="{_LEFT}" y="18" font-size="14">Server CPU per command, relative to Redis (lower is better)</text>',
        f'<rect x="{_LEFT}" y="27" width="20" height="11" fill="{_PIPELINED}"/>',
        f'<text x="{_LEFT + 25}" y="37">Pipelined</text>',
        f'<rect x="{_LEFT + 100}" y="31" width="20" height="3" fill="{_UNPIPELINED}"/>',
        f'<text x="{_LEFT + 125}" y="37">Not pipelined</text>',
    ]
    for tick in range(1, limit + 1):
        x = _LEFT + tick * unit
        parts.append(f'<text x="{x:.0f}" y="{_TOP - 6}" text-anchor="middle">{tick if tick > 1 else "Redis"}</text>')
        parts.append(f'<path d="M{x:.0f} {_TOP - 2}V{bottom}" stroke="{"#ddd" if tick > 1 else "#c33"}"/>')
    for row, (name, (single, pipelined)) in enumerate(sorted(ratios.items(), key=lambda item: -item[1][1])):
        y = _TOP + row * _ROW
        parts += [
            f'<text x="{_LEFT - 6}" y="{y + 10}" text-anchor="end">{escape(name)}</text>',
            f'<rect x="{_LEFT}" y="{y}" width="{pipelined * unit:.0f}" height="11" fill="{_PIPELINED}" opacity=".8"/>',
            f'<rect x="{_LEFT}" y="{y + 4}" width="{single * unit:.0f}" height="3" fill="{_UNPIPELINED}"/>',
            f'<text x="{_LEFT + max(single, pipelined) * unit + 4:.0f}" y="{y + 10}">{pipelined:.1f}</text>',
        ]
    return "\n".join([*parts, "</svg>\n"])


def render_panels(title: str, panels: Mapping[str, Mapping[str, Line]], *, is_logarithmic: bool = False) -> str:
    """Draw a grid of line charts. Lines with the same name share a color."""
    names = sorted({name for lines in panels.values() for name in lines})
    colors = dict(zip(names, _LINE_COLORS, strict=False))
    parts = [
        _open_svg(_TOP + _PANEL_HEIGHT * ceil(len(panels) / _COLUMNS)),
        f'<text x="45" y="18" font-size="14">{escape(title)}</text>',
    ]
    for number, (name, color) in enumerate(colors.items()):
        parts.append(f'<text x="{45 + 110 * number}" y="37" fill="{color}">&#9632; {escape(name)}</text>')
    for number, (label, lines) in enumerate(panels.items()):
        row, column = divmod(number, _COLUMNS)
        parts += [
            f'<g transform="translate({45 + column * _PANEL_WIDTH} {_TOP + 10 + row * _PANEL_HEIGHT})">',
            f'<text y="-10" font-weight="bold">{escape(label)}</text>',
            *_draw_lines({colors[name]: line for name, line in lines.items()}, is_logarithmic=is_logarithmic),
            "</g>",
        ]
    return "\n".join([*parts, "</svg>\n"])


class _Axis:
    """Round ticks that span some values, and their mapping to the pixels from `start` to `end`."""

    def __init__(self, values: Sequence[float], start: int, end: int, *, is_logarithmic: bool) -> None:
        self._start, self._end = start, end
        self._is_logarithmic = is_logarithmic
        if is_logarithmic:
            low = floor(log10(min(values)))
            high = max(low + 1, ceil(log10(max(values))))
            self.ticks = [10.0**power for power in range(low, high + 1)]
        else:
            top = max(values) or 1
            unit = 10.0 ** floor(log10(top / 4))
            step = ceil(top / 4 / unit) * unit
            self.ticks = [step * number for number in range(ceil(top / step) + 1)]

    def locate(self, value: float) -> int:
        low, high = self.ticks[0], self.ticks[-1]
        share = log10(value / low) / log10(high / low) if self._is_logarithmic else value / high
        return round(self._start + share * (self._end - self._start))


def _draw_lines(by_color: Mapping[str, Line], *, is_logarithmic: bool) -> Iterator[str]:
    xs, ys = zip(*(point for line in by_color.values() for point in line.items()), strict=True)
    across = _Axis(xs, 0, _PLOT_WIDTH, is_logarithmic=is_logarithmic)
    up = _Axis(ys, _PLOT_HEIGHT, 0, is_logarithmic=is_logarithmic)
    for tick in across.ticks:
        yield f'<text x="{across.locate(tick)}" y="{_PLOT_HEIGHT + 15}" text-anchor="middle">{_abbreviate(tick)}</text>'
    for tick in up.ticks:
        yield f'<text x="-5" y="{up.locate(tick) + 4}" text-anchor="end">{_abbreviate(tick)}</text>'
        yield f'<path d="M0 {up.locate(tick)}H{_PLOT_WIDTH}" stroke="#ddd"/>'
    for color, line in by_color.items():
        points = " ".join(f"{across.locate(x)},{up.locate(y)}" for x, y in sorted(line.items()))
        yield f'<polyline points="{points}" fill="none" stroke="{color}"/>'


def _abbreviate(number: float) -> str:
    for unit, suffix in (1e6, "M"), (1e3, "k"):
        if number >= unit:
            return f"{number / unit:g}{suffix}"
    return f"{number:g}"


def _open_svg(height: int) -> str:
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{_WIDTH}" height="{height}" font-family="sans-serif"'
        ' font-size="11">\n<rect width="100%" height="100%" fill="white"/>'
    )
