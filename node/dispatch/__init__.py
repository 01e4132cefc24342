"""Command definitions and execution: lookup, admission checks, blocking and pauses."""
