"""Redis's error texts that have only the code ERR, so that a reader can recognize them only by their words.

The nodes send these texts, and the clients and tools look for them. A new error gets a code of its own instead.
"""

ALREADY_EXISTS = "already exists"
"""The end of the error for a function, or a library of functions, that a node has already."""
BAD_DATABASE = "DB index is out of range"
CLUSTER_DISABLED = "This instance has cluster support disabled"
MAX_CLIENTS = "max number of clients"
SAVE_IN_PROGRESS = "Background save already in progress"
SCRIPT_REJECTED = "Script attempted to"
SELECT_IN_CLUSTER = "SELECT is not allowed in cluster mode"
UNKNOWN_COMMAND = "unknown command"
UNKNOWN_SUBCOMMAND = "unknown subcommand"
