"""The databases: keys, TTLs and the packing of small values."""
