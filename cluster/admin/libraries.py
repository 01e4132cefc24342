"""Read, load and copy the function libraries of primaries."""

from collections.abc import Iterable

from pyredis_cluster.client.protocol.error_texts import UNKNOWN_COMMAND
from pyredis_cluster.node.scripting.functions import encode_dump

from ..errors import NodeRefused
from .connections import AdminConnection


def list_libraries(connection: AdminConnection) -> dict[bytes, bytes]:
    """Return the code of each library by name."""
    listed = (dict(zip(each[::2], each[1::2], strict=True)) for each in connection.call("FUNCTION", "LIST", "WITHCODE"))
    return {fields[b"library_name"]: fields[b"library_code"] for fields in listed}


def load_libraries(connection: AdminConnection, codes: Iterable[bytes], *, replace: bool = True) -> None:
    """Load libraries. Raise NodeRefused if the node rejects one, or has one of that name and `replace` is false."""
    # Unlike FUNCTION LOAD, this keeps a library that fails. All go together, in case their functions' names collide.
    connection.call("FUNCTION", "RESTORE", encode_dump(codes), "REPLACE" if replace else "APPEND")


def copy_functions(source: AdminConnection, new_node: AdminConnection) -> None:
    """Replace the function libraries of a primary that has no slots with the cluster's.

    Raises:
        NodeRefused: If `source` does not show its libraries, as while it is recovering.
    """
    try:
        payload = source.call("FUNCTION", "DUMP")
    except NodeRefused as error:
        if UNKNOWN_COMMAND not in error.message:  # Redis 6 has no functions.
            raise
        return
    if new_node.call("FUNCTION", "DUMP") != payload:
        new_node.call("FUNCTION", "RESTORE", payload, "FLUSH")
