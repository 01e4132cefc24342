"""Measure the simulation with random edits of the product, which its authors did not choose."""
