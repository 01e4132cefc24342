"""Inspect a running cluster for `status` and `check`."""
