"""Lua script and function commands."""
