"""A deterministic simulator of entire clusters, with virtual time, injected faults and invariant checks."""
