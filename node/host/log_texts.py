"""The words that the tools look for in a node's log and events. Redis's test suite also waits for READY."""

READY = "Ready to accept connections"
SHUTDOWN_REFUSED = "Errors trying to shut down the server"
SHUTDOWN_COMPLETE = "is now ready to exit"
CATALOG_CHANGED = "Catalog: "
