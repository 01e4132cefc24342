"""Clients and the execution of their commands."""
