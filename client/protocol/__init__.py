"""RESP encoding, error replies and static command metadata."""
