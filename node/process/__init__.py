"""Process-level services: memory accounting, resource limits, logging, garbage collection and supervision."""
