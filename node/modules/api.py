"""The module API, which `pyredis_cluster.modules` exports. The built-in modules import nothing else from the node."""

from pyredis_cluster.gossip.model.slots import SLOT_COUNT

from ..host.allocated import LibraryMemory, NativeMemory
from ..host.system import create_random, monotonic
from ..protocol.arguments.numbers import parse_float, parse_integer, parse_integer_between
from ..protocol.arguments.options import Options, any_of, as_given, choice, flag, option
from ..protocol.doubles import format_double
from ..protocol.errors import CommandError, MissingDependencyError, WrongTypeError
from ..protocol.errors import as_text as decode_text
from ..protocol.reply import check_reply_size
from ..storage.types.sorted_set.geohash import EARTH_RADIUS_M, LATITUDE_MAX, METERS_PER_UNIT
from .context import Context
from .module import Directive, Module
from .observers import Database, Observer, ObserverType
from .replies import OK, EncodedReply, Status, encode_text
from .shard_functions import NotReadyError, ShardFunction, UnfinishedError
from .signature import Counted
from .values import Key, Value, WritableKey

__all__ = [
    "EARTH_RADIUS_M",
    "LATITUDE_MAX",
    "METERS_PER_UNIT",
    "OK",
    "SLOT_COUNT",
    "CommandError",
    "Context",
    "Counted",
    "Database",
    "Directive",
    "EncodedReply",
    "Key",
    "LibraryMemory",
    "MissingDependencyError",
    "Module",
    "NativeMemory",
    "NotReadyError",
    "Observer",
    "ObserverType",
    "Options",
    "ShardFunction",
    "Status",
    "UnfinishedError",
    "Value",
    "WritableKey",
    "WrongTypeError",
    "any_of",
    "as_given",
    "check_reply_size",
    "choice",
    "create_random",
    "decode_text",
    "encode_text",
    "flag",
    "format_double",
    "monotonic",
    "option",
    "parse_float",
    "parse_integer",
    "parse_integer_between",
]
