"""Strings and bitmaps. A value is `bytes`, or a `bytearray` once it has been modified in place."""
