"""The `cached` decorator, and the cache keys that it derives from arguments."""

import functools
import hashlib
import inspect
from annotationlib import Format
from collections.abc import Callable, Coroutine
from datetime import date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from types import MethodType
from typing import Any, Concatenate, Protocol, Self, overload
from uuid import UUID

from .arguments import check_name
from .base import AsyncClient
from .cache import Cache

_SCALARS = (type(None), bool, int, float, str, bytes, date, datetime, timedelta, Decimal, UUID)


class CachedFunction[**P, T, InvalidatedT](Protocol):
    """A function decorated with `cached`."""

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> T:
        """Return the cached result for these arguments, or call the function. See `Cache.get_or_load`."""

    def invalidate(self, *args: P.args, **kwargs: P.kwargs) -> InvalidatedT:
        """Remove the cached result for these arguments. See `Cache.invalidate`."""

    @overload
    def __get__(self, instance: None, owner: type, /) -> Self: ...
    @overload
    def __get__[**BoundP](
        self: CachedFunction[Concatenate[Any, BoundP], T, InvalidatedT], instance: object, owner: type, /
    ) -> CachedFunction[BoundP, T, InvalidatedT]: ...


@overload
def cached[**P, T](
    cache: Cache[AsyncClient], *, name: str | None = None, key: Callable[..., object] | None = None
) -> Callable[[Callable[P, T]], CachedFunction[P, T, Coroutine[Any, Any, bool]]]: ...
@overload
def cached[**P, T](
    cache: Cache[Any], *, name: str | None = None, key: Callable[..., object] | None = None
) -> Callable[[Callable[P, T]], CachedFunction[P, T, bool]]: ...
def cached(cache: Cache[Any], *, name: str | None = None, key: Callable[..., object] | None = None) -> Any:
    """Cache a function's results by its arguments.

    Arguments may be None, bool, int, float, str, bytes, date, datetime, timedelta, Decimal, UUID, enum members, and
    lists, tuples, sets and dicts of those. Types count, so `1`, `1.0`, `True` and `"1"` are cached separately. It does
    not matter whether an argument is passed by position, by keyword or by default.

    `invalidate` takes the same arguments as the call: `page.title.invalidate("de")` undoes `page.title("de")`. On a
    method, write `@cached` above any other decorator, including `@classmethod`.

    Args:
        cache: The cache to use. Its client must be async if and only if the function is.
        name: Identifies the function in the cache. The default is its module and qualified name. A lambda, nested
            function or bound method needs a name, because different ones can have the same qualified name.
        key: Takes the function's arguments and returns the value to cache by instead, such as an object's ID.

    Returns:
        A decorator that returns a `CachedFunction`. Calling that raises TypeError for an argument of any other type.

    Raises:
        TypeError: If only one of the function and the client is async, or if the function is already cached.
        ValueError: If `name` is invalid, or is needed and missing.
    """
    if not isinstance(cache, Cache):
        raise TypeError(f"Invalid cache type {type(cache).__name__!r}: write @cached(cache) with a Cache")

    def decorate(definition: Any) -> Any:
        function = definition.__func__ if isinstance(definition, classmethod | staticmethod) else definition
        if inspect.iscoroutinefunction(function) != cache._is_async:
            raise TypeError(f"Cannot cache {function!r}: the function and the client must both be async or neither")
        if inspect.isroutine(function) and hasattr(function, "_invalidate"):
            raise TypeError(f"Cannot cache {function!r} twice: invalidate() would remove only one of its entries")
        wrapper = _wrap(function, cache, _name_of(function) if name is None else check_name(name), key)
        if isinstance(definition, staticmethod):
            return staticmethod(wrapper)
        if isinstance(definition, classmethod) or _find_class_name(function) or _find_receiver_name(function):
            return _Method(wrapper, binds_class=isinstance(definition, classmethod))
        return wrapper

    return decorate


def _wrap(function: Callable[..., Any], cache: Cache[Any], prefix: str, key: Callable[..., object] | None) -> Any:
    signature = _read_signature(function)

    def key_for(args: tuple[Any, ...], kwargs: dict[str, Any]) -> str:
        bound = signature.bind(*args, **kwargs)
        bound.apply_defaults()
        identity = dict(bound.arguments) if key is None else key(*bound.args, **bound.kwargs)
        return f"{prefix}:{hashlib.sha256(_describe(identity).encode()).hexdigest()}"

    def call(*args: Any, **kwargs: Any) -> Any:
        return cache.get_or_load(key_for(args, kwargs), lambda: function(*args, **kwargs))

    # Web frameworks inspect a function to decide whether to await it.
    async def call_async(*args: Any, **kwargs: Any) -> Any:
        return await call(*args, **kwargs)

    def invalidate(*args: Any, **kwargs: Any) -> Any:
        if args:
            _check_receiver(function, args[0])
        return wrapper._invalidate(*args, **kwargs)

    wrapper: Any = functools.wraps(function)(call_async if cache._is_async else call)
    wrapper.invalidate = invalidate
    wrapper._invalidate = lambda *args, **kwargs: cache.invalidate(key_for(args, kwargs))
    return wrapper


def _find_class_name(function: Callable[..., Any]) -> str | None:
    """Return the name of the class whose body defines a function, if any."""
    scopes = function.__qualname__.split(".")[:-1] if inspect.isfunction(function) else []
    return scopes[-1] if scopes and scopes[-1].isidentifier() else None


def _read_signature(function: Callable[..., Any]) -> inspect.Signature:
    # An annotation may name a class that is not defined yet, or is imported only for type checking.
    return inspect.signature(function, annotation_format=Format.FORWARDREF)


def _find_receiver_name(function: Callable[..., Any]) -> str | None:
    first = next(iter(_read_signature(function).parameters), None)
    return first if first in ("self", "cls") else None


def _check_receiver(function: Callable[..., Any], receiver: object) -> None:
    """Raise TypeError if another argument has taken the place of `self`, which would invalidate the wrong entry."""
    if (class_name := _find_class_name(function)) and (parameter := _find_receiver_name(function)):
        classes = receiver.__class__.__mro__ + (receiver.__mro__ if isinstance(receiver, type) else ())
        if class_name not in [each.__name__ for each in classes]:
            raise TypeError(
                f"Invalid {parameter} {receiver!r} for {function.__qualname__}.invalidate(): "
                f"pass {parameter} first, or write @cached above the method's other decorators"
            )


class _Proxy:
    """Passes for a function or a bound method, even with `inspect` and metaclasses."""

    __slots__ = ("__dict__", "__weakref__", "_target")

    def __init__(self, target: Any) -> None:
        self._target = target
        functools.update_wrapper(self, target)

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        return self._target(*args, **kwargs)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._target, name)

    def __eq__(self, other: object) -> bool:
        return bool(self._target == other)

    def __hash__(self) -> int:
        return hash(self._target)

    def __reduce__(self) -> Any:
        return self._target.__reduce__()

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        return type(self._target)


class _Method(_Proxy):
    """A descriptor that binds `invalidate` together with the method, which a function cannot do."""

    def __init__(self, function: Any, *, binds_class: bool) -> None:
        super().__init__(function)
        self._binds_class = binds_class

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        receiver = (owner or type(instance)) if self._binds_class else instance
        return self._target if receiver is None else _BoundMethod(self._target, receiver)


class _BoundMethod(_Proxy):
    def __init__(self, function: Any, receiver: object) -> None:
        super().__init__(MethodType(function, receiver))
        self.invalidate = MethodType(function._invalidate, receiver)


def _name_of(function: Callable[..., Any]) -> str:
    if not inspect.isfunction(function) or "<" in function.__qualname__:
        raise ValueError(f"Cannot derive a unique name for {function!r}: pass name= to cached()")
    return _full_name(function)


def _full_name(definition: Any) -> str:
    """Return the name of a function or class. It is the same in the workers that `multiprocessing` spawns."""
    module = "__main__" if definition.__module__ == "__mp_main__" else definition.__module__
    return f"{module}.{definition.__qualname__}"


def _describe(value: Any) -> str:
    """Return text that is the same in every process, and differs for values of different types or contents."""
    kind = type(value)
    if kind is datetime:  # The repr of a time zone can contain a memory address.
        return f"datetime({value.isoformat()!r}, {value.tzname()!r})"
    if kind in _SCALARS:
        return repr(value)
    if isinstance(value, Enum):
        return f"{_full_name(kind)}({_describe(value.value)})"
    if kind in (list, tuple):
        items = [_describe(item) for item in value]
    elif kind in (set, frozenset):
        items = sorted(_describe(item) for item in value)
    elif kind is dict:
        items = sorted(_describe(item) for item in value.items())
    else:
        raise TypeError(f"Cannot derive a cache key from type {kind.__name__!r}: pass key= to cached()")
    return f"{kind.__name__}({', '.join(items)})"
