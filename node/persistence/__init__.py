"""Persistence: RDB snapshots, the append-only file and loading at startup (Redis: rdb.c, aof.c)."""
