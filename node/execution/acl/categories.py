"""ACL categories (Redis: setImplicitACLCategories)."""

from functools import cache

from ...storage.types.base import VALUE_TYPES
from ..command import Command, CommandTable

_REDIS_CATEGORIES = """keyspace read write set sortedset list hash string array bitmap hyperloglog geo stream pubsub
    admin fast slow blocking dangerous connection transaction scripting"""

_CATEGORY_OF_GROUP = {
    **{name: name for name in ("bitmap", "hyperloglog", "geo", "connection", "scripting")},
    "generic": "keyspace",
    "transactions": "transaction",
}


_module_categories: dict[str, None] = {}


def add_category(name: str) -> None:
    """Add a module's category. It remains after the module is unloaded, because ACL rules may name it."""
    _module_categories[name] = None
    all_categories.cache_clear()


@cache
def all_categories() -> tuple[str, ...]:
    """Return the category names in the order of ACL CAT. The commands must have been discovered."""
    of_types = filter(None, (each.acl_category for each in VALUE_TYPES))
    return (*dict.fromkeys([*_REDIS_CATEGORIES.split(), *of_types, *_module_categories]),)


@cache
def _category_of_group() -> dict[str, str]:
    return _CATEGORY_OF_GROUP | {each.group: each.acl_category for each in VALUE_TYPES}


def acl_categories(command: Command) -> list[str]:
    """Return a command's categories, including those implied by its group and flags."""
    flags = command.flags
    found = set(command.categories)
    if not command.subcommands and not (found and command.group == "generic"):
        found.add(_category_of_group().get(command.group, ""))
    if "write" in flags:
        found.add("write")
    if "readonly" in flags and "scripting" not in found:
        found.add("read")
    if "admin" in flags:
        found |= {"admin", "dangerous"}
    found |= flags & {"pubsub", "blocking"}
    found.add("fast" if "fast" in flags else "slow")
    return [name for name in all_categories() if name in found]


def find_category(table: CommandTable, name: str) -> frozenset[Command]:
    """Return the commands of a category, with their subcommands."""
    if name not in table.categories:
        found = [each for each in table.original.values() if name in acl_categories(each)]
        table.categories[name] = frozenset(found).union(*(each.subcommands.values() for each in found))
    return table.categories[name]
