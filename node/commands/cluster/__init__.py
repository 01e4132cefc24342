"""Cluster, gateway and Sentinel commands."""
