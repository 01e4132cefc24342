"""Swarm testing: each episode picks a few write commands and keys, and uses them hard.

`templates` has the commands, in the notation of `grammar`. `generator` picks and expands them, `clients` sends them,
and `schedule` decides when.
"""
