"""Clients and command execution: connections, lookup, ACL rules, admission checks, blocking and pauses."""
