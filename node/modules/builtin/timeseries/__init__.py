"""The built-in time series module: the TS.* commands of Redis 8.

`engine` needs the `timeseries` extra, and is imported on first use.
"""

from .commands import module

__all__ = ["module"]
