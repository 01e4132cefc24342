"""Sorted sets, which also hold geographic positions."""
