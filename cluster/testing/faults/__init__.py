"""Faults at chosen commands. This package runs in the supervisor.

The nodes report every request over a `link`. The `injector` matches it against rules, and runs a function from `kinds`,
which acts on the request or on the `servers`.
"""
