"""Fault injection on real processes, behind `pyredis-cluster chaos` and `pyredis-cluster verify`.

Both commands inject the same `faults` under a `load` that records a `history`. `runner` and `outage` measure outages,
one fault at a time. `verify` overlaps the faults and passes the history to `checks`.
"""
