"""`cached` shares an entry between calls if and only if their arguments are the same."""

import inspect
from copy import copy
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import IntEnum
from functools import partial, wraps
from http import HTTPStatus
from itertools import count, product
from types import SimpleNamespace
from typing import Any
from uuid import UUID
from weakref import WeakMethod

import pytest
import redis
import redis.asyncio
from pyredis_cluster.recipes import Cache, cached
from pyredis_cluster.testing import LocalNode

from .support import PATIENT_S, run_with_client

Code = IntEnum("Code", {"OK": 200})
LOOKALIKES = [
    *(None, "None", True, 1, 1.0, "1", b"1", Decimal(1), "'1'", "1, 1", "", "list()", 200, HTTPStatus.OK, Code.OK),
    *([], (), {}, set(), [1], (1,), {1}, frozenset({1}), [1, 1], [[1], 1], [[1, 1]], {1: 1}, {"1": 1}, [(1, 1)]),
    *(date(2024, 1, 1), datetime(2024, 1, 1), datetime(2024, 1, 1, tzinfo=UTC), timedelta(1), UUID(int=1)),
]


@pytest.fixture
def cache(client: redis.Redis) -> Cache[redis.Redis]:
    return Cache(client, "test", ttl=3600, timeout=PATIENT_S)


def double(number: int) -> int:
    return 2 * number


def triple(number: int) -> int:
    return 3 * number


def test_different_arguments_never_share_an_entry(cache: Cache[redis.Redis]) -> None:
    serial = count()
    function = cached(cache, name="serial")(lambda *args, **kwargs: next(serial))
    calls = [
        call
        for value in LOOKALIKES
        for call in (partial(function, value), partial(function, value, value), partial(function, args=value))
    ]
    assert [call() for _, call in product(range(2), calls)] == 2 * [*range(len(calls))]


def test_equivalent_calls_share_an_entry(cache: Cache[redis.Redis]) -> None:
    serial = count()
    function = cached(cache, name="serial")(lambda a, b=2, **rest: next(serial))
    assert function({0, 8}, x=1, y=2) == function({8, 0}, 2, y=2, x=1) == function(b=2, a={0, 8}, x=1, y=2) == 0
    assert function.invalidate(y=2, x=1, a={8, 0})
    assert function({0, 8}, x=1, y=2) == 1


def test_invalidate_takes_the_same_arguments_as_a_call_of_the_method(cache: Cache[redis.Redis]) -> None:
    serial = count()

    def by_language(name: str) -> Any:
        return cached(cache, name=name, key=lambda *args: args[-1])

    class Page:
        @by_language("title")
        def title(self, lang: str = "en") -> int:
            return next(serial)

        @cached(cache, name="own", key=lambda self, lang: (id(self), lang))
        def own(self, lang: str = "en") -> int:
            return next(serial)

        @by_language("shared")
        @classmethod
        def shared(cls, lang: str = "en") -> int:
            return next(serial)

        @by_language("static")
        @staticmethod
        def static(lang: str = "en") -> int:
            return next(serial)

        @staticmethod
        @by_language("outer")
        def outer_static(lang: str = "en") -> int:
            return next(serial)

    page = type("Article", (Page,), {})()
    bound = page.title, page.own, page.shared, Page.shared, page.static, Page.static, page.outer_static
    for method, *args in [*zip(bound), (Page.title, page), (Page.own, page)]:
        english, german = method(*args), method(*args, "de")
        assert method(*args, lang="de") == german
        assert method.invalidate(*args, "de")
        assert (method(*args) == english, method(*args, "de") == german) == (True, False)
        assert method.invalidate(*args)
        assert method(*args, "en") != english
    assert list(inspect.signature(page.title).parameters) == ["lang"]
    assert page.title == WeakMethod(page.title)() == copy(page.title) != Page().title


def test_annotation_may_name_a_class_that_is_not_defined_yet(cache: Cache[redis.Redis]) -> None:
    class Tree:
        @cached(cache, name="height", key=lambda self: "tree")
        def height(self: Tree) -> int:
            return 3

    assert Tree().height() == 3


def test_invalidate_rejects_a_call_that_has_lost_its_instance(cache: Cache[redis.Redis]) -> None:
    def logged(function: Any) -> Any:
        return wraps(function)(lambda *args: function(*args))

    class Page:
        @logged
        @cached(cache, name="title", key=lambda self, lang: lang)
        def title(self, lang: str = "en") -> str:
            return lang

    assert Page().title("de") == "de"
    with pytest.raises(TypeError, match=r"Invalid self 'de' .* write @cached above"):
        Page().title.invalidate("de")


def test_an_async_method_is_invalidated(redis_node: LocalNode) -> None:
    async def scenario(client: Any) -> None:
        class Page:
            @cached(Cache(client, "test", ttl=3600, timeout=PATIENT_S), name="title", key=lambda self, lang: lang)
            async def title(self, lang: str = "en") -> Any:
                return await client.incr("calls")

        page = Page()
        assert all(map(inspect.iscoroutinefunction, [page.title, Page.title, vars(Page)["title"]]))
        assert await page.title("de") == await page.title("de") == 1
        assert await page.title.invalidate("de")
        assert await page.title("de") == 2

    run_with_client("bundled-trio", redis_node.url, scenario)


def test_a_function_cannot_be_cached_twice(cache: Cache[redis.Redis]) -> None:
    with pytest.raises(TypeError, match="twice"):
        cached(cache, name="outer")(cached(cache)(double))


def test_functions_do_not_share_entries(cache: Cache[redis.Redis]) -> None:
    assert (cached(cache)(double)(1), cached(cache)(triple)(1)) == (2, 3)


def test_other_types_need_a_key_function(cache: Cache[redis.Redis]) -> None:
    ada, renamed = SimpleNamespace(id=7, name="Ada"), SimpleNamespace(id=7, name="Augusta")
    with pytest.raises(TypeError, match="from type 'SimpleNamespace': pass key="):
        cached(cache, name="name")(lambda user: user.name)(ada)
    name_of = cached(cache, name="name", key=lambda user: user.id)(lambda user: user.name)
    assert name_of(ada) == name_of(user=renamed) == "Ada"


@pytest.mark.parametrize("function", [lambda: 0, partial(double, 1), UUID(int=1).__str__])
def test_a_function_without_a_unique_name_is_rejected(cache: Cache[redis.Redis], function: Any) -> None:
    with pytest.raises(ValueError, match="pass name="):
        cached(cache)(function)


def test_an_async_function_stays_async_and_needs_an_async_client(cache: Cache[redis.Redis]) -> None:
    async def fetch(number: int) -> None: ...

    async_cache = Cache(redis.asyncio.Redis(), "test", ttl=1)
    wrapper = cached(async_cache, name="fetch")(fetch)
    assert inspect.iscoroutinefunction(wrapper)
    assert inspect.signature(wrapper) == inspect.signature(fetch)
    for mismatch in (partial(cached(cache), fetch), partial(cached(async_cache), double)):
        with pytest.raises(TypeError, match="both be async or neither"):
            mismatch()


def price_in_main_script() -> int:
    return 1


def test_a_spawned_worker_shares_the_entries_of_the_main_script(
    client: redis.Redis, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in ("__main__", "__mp_main__"):
        monkeypatch.setattr(price_in_main_script, "__module__", module)
        cached(Cache(client, "test", ttl=60, timeout=PATIENT_S))(price_in_main_script)()
    assert client.dbsize() == 1
