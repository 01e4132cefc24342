"""Plans in the format of FT.EXPLAIN."""

from collections.abc import Iterable
from typing import Final

from pyredis_cluster.node.modules.api import check_reply_size, decode_text

from ..analysis import STEM_MARK
from ..schema import Schema
from . import plan as nodes

_GROUP_NAMES: Final = {
    nodes.Intersection: "INTERSECT ",
    nodes.Union: "UNION ",
    nodes.Compound: "UNION ",
    nodes.Not: "NOT",
    nodes.Optional: "OPTIONAL",
}


def explain_plan(schema: Schema, plan: nodes.Plan) -> str:
    lines = _explain(schema, plan.root)
    if knn := plan.knn:
        summary = f"K={knn.count} nearest vectors in @{decode_text(knn.field)}"
        lines = _enclose("VECTOR ", lines)
        lines[-1] += f" => {{{summary}, yields distance as `{decode_text(knn.distance_name)}`}}"
    return "\n".join([*lines, ""])


def _enclose(name: str, lines: Iterable[str]) -> list[str]:
    return [name + "{", *_collect("  " + line for line in lines), "}"]


def _collect(lines: Iterable[str]) -> list[str]:
    """List lines up to the client's output limit. Each may repeat long names of fields."""
    found, size_bytes = [], 0
    for line in lines:
        found.append(line)
        check_reply_size(size_bytes := size_bytes + len(line))
    return found


def _explain(schema: Schema, node: nodes.Clause) -> list[str]:
    attributes = [f"$weight: {node.weight:g};"] if node.weight != 1 else []
    if isinstance(node, nodes.Group) and node.children:
        name = _GROUP_NAMES[type(node)]
        match node:
            case nodes.Intersection(slop=0, is_ordered=True):
                name = "EXACT "
            case nodes.Intersection(slop=slop, is_ordered=is_ordered) if slop >= 0 or is_ordered:
                attributes.append(f"$slop: {slop}; $inorder: {str(is_ordered).lower()};")
        lines = _enclose(name, (line for child in node.children for line in _explain(schema, child)))
    elif isinstance(node, nodes.Tags):
        lines = _enclose(f"TAG:@{decode_text(node.fields[0])} ", [*node.terms, *map(_explain_pattern, node.patterns)])
    elif isinstance(node, nodes.Words):
        lines = _explain_words(schema, node)
    else:
        lines = [_explain_predicate(node)]
    if attributes:
        lines[-1] += f" => {{ {' '.join(attributes)} }}"
    return lines


def _explain_words(schema: Schema, node: nodes.Words) -> list[str]:
    scope = "" if node.fields is schema.text_fields else f"@{decode_text(b'|'.join(node.fields)) or 'NULL'}:"
    expanded = [term.replace(STEM_MARK, "+") + "(expanded)" for term in node.terms[1:]]
    lines = _collect(scope + each for each in (*node.terms[:1], *expanded, *map(_explain_pattern, node.patterns)))
    return _enclose(scope + "UNION ", lines) if expanded else lines


def _explain_pattern(pattern: nodes.Pattern) -> str:
    text = pattern.text
    if pattern.distance:
        name = "FUZZY"
    elif "*" not in text or "?" in text or "*" in text[1:-1]:
        name = "WILDCARD"
    else:
        name = "PREFIX" if text[0] != "*" else "INFIX" if text[-1] == "*" else "SUFFIX"
    return f"{name}{{{text}}}"


def _explain_predicate(node: nodes.Clause) -> str:
    match node:
        case nodes.NumericRange(field, low, high, excludes_low, excludes_high):
            above, below = ("<" if is_excluded else "<=" for is_excluded in (excludes_low, excludes_high))
            return f"NUMERIC {{{low:f} {above} @{decode_text(field)} {below} {high:f}}}"
        case nodes.GeoRadius(field, longitude, latitude, radius_m):
            return f"GEO {decode_text(field)}:{{{longitude:f},{latitude:f} --> {radius_m:f} m}}"
        case nodes.VectorRange(field, _, radius):
            return f"VECTOR {{Vectors that are within {radius:g} distance radius in @{decode_text(field)}}}"
        case nodes.Missing(field):
            return f"ISMISSING{{{decode_text(field)}}}"
        case nodes.Keys(keys):
            return f"IDS {{{decode_text(b','.join(keys))}}}"
        case nodes.Everything():
            return "<WILDCARD>"
    return "<empty>"
