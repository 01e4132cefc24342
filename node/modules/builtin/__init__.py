"""The modules that every node loads. They use only the public API."""

from . import json, probabilistic, search, timeseries, vectorset

BUILT_IN_MODULES = (json.module, probabilistic.module, search.module, timeseries.module, vectorset.module)
