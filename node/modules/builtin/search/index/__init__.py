"""The indexes of one node, which are derived from its keys."""
