"""Small edits of replication, persistence, slot migration and the cluster core."""

import ast
import hashlib
import re
from collections import Counter
from collections.abc import Iterable, Iterator
from copy import copy
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from random import Random
from typing import Any

from ..edits import Definition, Patch, Source, load_source

ROOT = Path(__file__).parents[4]

AREAS = {
    "replication": (
        "node/replication/*.py",
        "node/storage/journal/*.py",
        "node/cluster/durability.py",
        "node/cluster/in_sync.py",
        "node/execution/commit/*.py",
        "node/cluster/fence.py",
    ),
    "persistence": ("node/persistence/**/*.py",),
    "migration": ("node/cluster/migration/*.py",),
    "gossip": ("gossip/**/*.py",),
}

_REPORTING_FUNCTION = re.compile(
    r"^gossip/model/stats\.py"
    r"|[:.]_*(info|log|explain|repr|label|build_timeline|recovery_reason|report_(progress|loss|divergence))(_\w*)?$"
)
"""Matches `path:function` for those that only feed the log, INFO or an error message."""

_REPORTING_TARGET = re.compile(r"(^|\.)_?(log|stats)(\b|_)")
"""Matches what a statement calls or assigns to, if that is the log or a statistic."""

_OPERATORS: dict[type, list[type]] = {
    ast.Lt: [ast.LtE, ast.Gt],
    ast.LtE: [ast.Lt, ast.GtE],
    ast.Gt: [ast.GtE, ast.Lt],
    ast.GtE: [ast.Gt, ast.LtE],
    ast.Eq: [ast.NotEq],
    ast.NotEq: [ast.Eq],
    ast.Is: [ast.IsNot],
    ast.IsNot: [ast.Is],
    ast.In: [ast.NotIn],
    ast.NotIn: [ast.In],
    ast.Add: [ast.Sub],
    ast.Sub: [ast.Add],
}
_OPPOSITES = {"min": "max", "max": "min", "any": "all", "all": "any"}

Code = ast.expr | ast.stmt


@dataclass(frozen=True)
class Mutant:
    """The replacement of one expression or statement.

    Attributes:
        statement_line: Where the statement begins that a run must reach for the edit to matter.
        occurrence: How many earlier mutants of the function have the same old and new code.
    """

    path: str
    function: str
    statement_line: int
    old: Code
    new: str
    occurrence: int

    @property
    def name(self) -> str:
        """Identifies the mutant even after other code has changed, unlike its number."""
        digest = hashlib.sha1(repr((ast.unparse(self.old), self.new, self.occurrence)).encode()).hexdigest()
        return f"{self.path}:{self.function}:{digest[:6]}"

    def __str__(self) -> str:
        return f"{self.path}:{self.old.lineno}, {self.function}: {ast.unparse(self.old)} -> {self.new}"

    def compile(self) -> Patch:
        return load_file(self.path).compile(self.edit())

    def edit(self) -> str:
        """Return the edited text of the file."""
        source, old = load_file(self.path), self.old
        assert old.end_lineno is not None
        lines = source.text.encode().splitlines(keepends=True)  # Columns count bytes.
        before = b"".join(lines[: old.lineno - 1]) + lines[old.lineno - 1][: old.col_offset]
        after = lines[old.end_lineno - 1][old.end_col_offset :] + b"".join(lines[old.end_lineno :])
        new = f"({self.new})" if isinstance(old, ast.expr) else self.new
        return before.decode() + new + after.decode()


def load_file(path: str) -> Source:
    return load_source(path.removesuffix(".py").replace("/", "."))


def list_files(area: str) -> list[str]:
    paths = [path for pattern in AREAS[area] for path in ROOT.glob(pattern) if path.name != "__init__.py"]
    return sorted(str(path.relative_to(ROOT)) for path in paths)


def choose_mutant(number: int) -> Mutant:
    """Return the same mutant for the same number and sources. The areas take turns, and sites do not repeat."""
    index, area = divmod(number, len(AREAS))
    sites = _shuffle_sites([*AREAS][area])
    return Random(number).choice(sites[index % len(sites)])


@cache
def _shuffle_sites(area: str) -> list[list[Mutant]]:
    sites = [site for path in list_files(area) for site in list_sites(path)]
    return Random(area).sample(sites, len(sites))


def find_mutant(name: str) -> Mutant:
    """Return the mutant with this name, or raise LookupError."""
    for site in list_sites(name.partition(":")[0]):
        for mutant in site:
            if mutant.name == name:
                return mutant
    raise LookupError(f"There is no mutant {name}. The code that it edits may have changed.")


@cache
def list_sites(path: str) -> list[list[Mutant]]:
    """Return the mutants of a file, grouped by the expression or statement that they replace."""
    sites, seen = [], Counter[tuple[str, str, str]]()
    for name, function in load_file(path).functions:
        if _REPORTING_FUNCTION.search(f"{path}:{name}"):
            continue
        for node, parent, line in _walk(function, function.lineno):
            site = []
            for new in dict.fromkeys(map(ast.unparse, _replace(node, parent, function))):
                if new != (old := ast.unparse(node)):
                    site.append(Mutant(path, name, line, node, new, seen[name, old, new]))
                    seen[name, old, new] += 1
            sites += [site] if site else []
    return sites


def _walk(parent: ast.AST, statement_line: int) -> Iterator[tuple[Code, ast.AST, int]]:
    """Yield the code that may be edited, with its parent and the first line of its statement."""
    for node in parent.body if isinstance(parent, Definition) else ast.iter_child_nodes(parent):
        if not (_is_reporting(node) or node is getattr(parent, "annotation", None) or isinstance(node, ast.pattern)):
            line = node.lineno if isinstance(node, ast.stmt) else statement_line
            if isinstance(node, Code):
                yield node, parent, line
            yield from _walk(node, line)


def _is_reporting(node: ast.AST) -> bool:
    match node:
        case ast.Assert() | ast.Raise() | ast.JoinedStr():
            return True
        case ast.Expr(ast.Call(target)) | ast.Assign([target]) | ast.AugAssign(target):
            return bool(_REPORTING_TARGET.search(ast.unparse(target)))
        case ast.If() | ast.For():
            return all(_is_reporting(each) and not _raises(each) for each in node.body + node.orelse)
    return False


def _raises(node: ast.AST) -> bool:
    return any(isinstance(each, ast.Raise) for each in ast.walk(node))


def _replace(node: Code, parent: ast.AST, function: Definition) -> Iterator[ast.AST]:
    """Yield what may take the place of a node."""
    is_test = node is getattr(parent, "test", None) or node in getattr(parent, "ifs", ())
    if is_test and isinstance(node, ast.expr):
        yield ast.UnaryOp(ast.Not(), node)
        if _can_drop(node):
            yield from map(ast.Constant, [False] if isinstance(parent, ast.While) else [False, True])
    match node:
        case ast.BoolOp(op, values):
            for dropped in filter(_can_drop, values):
                yield ast.BoolOp(op, [each for each in values if each is not dropped])
        case ast.Compare(ops=ops):
            for index, old in enumerate(ops):
                for new in _OPERATORS[type(old)]:
                    yield _copy_with(node, ops=[*ops[:index], new(), *ops[index + 1 :]])
        case ast.BinOp(op=ast.Add() | ast.Sub()) | ast.AugAssign(op=ast.Add() | ast.Sub()) if not _is_sequence(node):
            yield _copy_with(node, op=_OPERATORS[type(node.op)][0]())
        case ast.Call(ast.Name(name)) if name in _OPPOSITES:
            yield _copy_with(node, func=ast.Name(_OPPOSITES[name]))
        case ast.Constant(bool(value)):
            yield ast.Constant(not value)
        case ast.Constant(int(value)):
            yield from map(ast.Constant, [value - 1, value + 1])
    if isinstance(node, ast.stmt) and _can_delete(node, function) and _can_drop(node):
        yield ast.Pass()


def _is_sequence(node: ast.AST) -> bool:
    """Return whether this is evidently a string or a list, which cannot be subtracted."""
    match node:
        case ast.BinOp(left, _, right) | ast.AugAssign(left, _, right):
            return _is_sequence(left) or _is_sequence(right)
        case ast.Constant(str() | bytes()) | ast.Call(ast.Name("bytes")):
            return True
    return isinstance(node, ast.JoinedStr | ast.List | ast.ListComp | ast.Tuple)


def _copy_with(node: ast.AST, **fields: Any) -> ast.AST:
    vars(node := copy(node)).update(fields)
    return node


def _can_drop(code: ast.AST) -> bool:
    """Return whether the function keeps its variables and its kind without this code."""
    return not any(
        isinstance(node, ast.NamedExpr | ast.Yield | ast.YieldFrom) or getattr(node, "id", "") == "super"
        for node in ast.walk(code)
    )


def _can_delete(statement: ast.stmt, function: Definition) -> bool:
    """Spare the first assignment to a name. Any run notices an undefined name, which would flatter the score."""
    match statement:
        case ast.Expr(ast.Call() | ast.Await()) | ast.AugAssign() | ast.Delete():
            return True
        case ast.Assign() if function.name not in ("__init__", "__post_init__"):
            earlier = [node for node in ast.walk(function) if getattr(node, "lineno", 0) < statement.lineno]
            parameters = {node.arg for node in earlier if isinstance(node, ast.arg)}
            return _find_assigned(ast.walk(statement)) <= parameters | _find_assigned(earlier)
    return False


def _find_assigned(nodes: Iterable[ast.AST]) -> set[str]:
    return {node.id for node in nodes if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)}
