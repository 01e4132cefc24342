"""Change the product's functions after their modules have been imported."""

import ast
import inspect
from collections.abc import Callable, Iterator
from functools import cache, partial, reduce, wraps
from importlib import import_module
from types import CodeType, FunctionType, ModuleType
from typing import Any, NamedTuple

Definition = ast.FunctionDef | ast.AsyncFunctionDef

Patch = dict[FunctionType, CodeType]
"""The new code of each function."""


class Source:
    """The text of a module. Use `load_source` to get one.

    Attributes:
        functions: The functions and methods with their qualified names. A property's setter repeats its name.
    """

    def __init__(self, module: ModuleType) -> None:
        self.module = module
        self.text = inspect.getsource(module)
        self.functions = [*_find_definitions(ast.parse(self.text), "")]

    def compile(self, edited: str | ast.Module) -> Patch:
        """Return the patch that leads to an edited module, in which only the bodies of functions may differ.

        The whole module is compiled, so that `super()` and private names work.

        Raises:
            LookupError: If the edit has no effect, or the C extension has replaced the edited function.
        """
        path = inspect.getfile(self.module)
        before, after = (_find_code(compile(each, path, "exec", dont_inherit=True)) for each in (self.text, edited))
        changes = {old: new for old, new in zip(before, after, strict=True) if old != new}
        members = [reduce(inspect.getattr_static, name.split("."), self.module) for name, _ in self.functions]
        functions = [function for member in members for function in _unwrap(member)]
        first = next(iter(changes), None)  # The others may only have moved.
        if first not in {each.__code__ for each in functions}:
            raise LookupError(f"The edit changes no function of {path} that this process has")
        return {each: changes[each.__code__] for each in functions if each.__code__ in changes}


@cache
def load_source(name: str) -> Source:
    """Import a module of the product, such as `gossip.core`."""
    return Source(import_module(f"pyredis_cluster.{name}"))


def apply_patch(patch: Patch) -> None:
    for function, code in patch.items():
        function.__code__ = code


class Edit(NamedTuple):
    """The replacement of some text in one function.

    Attributes:
        function: Its module, a colon and its qualified name. The module is in node/, unless it starts with `gossip.`
            or `client.`.
    """

    function: str
    old: str
    new: str

    def compile(self) -> Patch:
        """Return the edited code, or raise LookupError if the edit no longer fits."""
        module, _, name = self.function.partition(":")
        source = load_source(module if module.startswith(("gossip.", "client.")) else f"node.{module}")
        lines = source.text.splitlines(keepends=True)
        spans = [slice(node.lineno - 1, node.end_lineno) for each, node in source.functions if each == name]
        found = [span for span in spans for _ in range("".join(lines[span]).count(self.old))]
        if len(found) != 1:
            raise LookupError(f"{self.function} must contain {self.old!r} exactly once")
        lines[found[0]] = ["".join(lines[found[0]]).replace(self.old, self.new)]
        return source.compile("".join(lines))

    def apply(self) -> None:
        apply_patch(self.compile())


def intercept(owner: object, name: str, around: Callable[..., Any]) -> None:
    """Replace a function of a class or module for good. `around` gets the original, and then the arguments."""
    original = getattr(owner, name)

    @wraps(original)
    def call(*args: Any, **options: Any) -> Any:
        return around(partial(original, **options) if options else original, *args)

    setattr(owner, name, call)


def _find_definitions(scope: ast.Module | ast.ClassDef, prefix: str) -> Iterator[tuple[str, Definition]]:
    for node in scope.body:
        if isinstance(node, Definition):
            yield prefix + node.name, node
        elif isinstance(node, ast.ClassDef):
            yield from _find_definitions(node, f"{prefix}{node.name}.")


def _unwrap(member: object) -> Iterator[FunctionType]:
    """Yield the functions behind a property or a decorator."""
    if isinstance(member, FunctionType):
        yield member
    for attribute in ("fget", "fset", "func", "__wrapped__"):
        if inner := getattr(member, attribute, None):
            yield from _unwrap(inner)


def _find_code(scope: CodeType) -> Iterator[CodeType]:
    """Yield the code of the functions and methods. That of a nested function is a part of its parent's."""
    for code in scope.co_consts:
        if isinstance(code, CodeType) and code.co_name.isidentifier() and code.co_name != "__annotate__":
            yield from [code] if code.co_flags & inspect.CO_NEWLOCALS else _find_code(code)
