"""The value types. Importing this package registers them.

Each type has a folder with up to three parts:

- `value` is its data structure. `packed` stores small collections of any type as one string.
- `format` says how it is saved, loaded, measured, hashed and rewritten.
- `operations` works on a database's keys, and hides from the commands how a value is stored. An operation looks up its
  key, raises `WrongTypeError` for a value of another type, and records what it changes.

The keyspace imports values and formats, and only the operations import the keyspace.
"""

# ruff: noqa: F401
from . import module
from .array import format as array_format
from .hash import format as hash_format
from .list import format as list_format
from .set import format as set_format
from .sorted_set import format as sorted_set_format
from .stream import format as stream_format
from .string import format as string_format
