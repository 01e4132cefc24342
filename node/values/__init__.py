"""The data structures that keys hold.

A string is `bytes`, or a `bytearray` once it has been modified in place (OBJECT ENCODING `raw`).
"""
