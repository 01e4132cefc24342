"""Modules: commands, value types, directives and keyspace listeners that are written in Python.

`pyredis_cluster.modules` exports the public part of this package.
"""
