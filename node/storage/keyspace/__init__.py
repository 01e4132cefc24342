"""The databases: keys, TTLs, packing of small values, and freeing of large ones."""
