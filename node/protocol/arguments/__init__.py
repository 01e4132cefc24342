"""Parsing of command arguments: numbers, glob patterns and options."""
