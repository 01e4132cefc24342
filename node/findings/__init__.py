"""The findings that `check`, the dashboard and the metrics share.

The rules are pure functions. A node applies them to its own INFO and its view of the members, and the tools to what
they have read from all nodes, which may be Redis servers.
"""
