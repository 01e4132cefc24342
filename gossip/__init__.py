"""The sans-IO cluster core: membership, failure detection, elections and the slot map."""
