"""Socket I/O: the reactor, listeners, client connections and outgoing connections."""
