"""Socket I/O: the reactor, listeners, TLS and outgoing connections."""
