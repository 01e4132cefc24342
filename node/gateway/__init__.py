"""Endpoints for clients without cluster support: the gateway and the Sentinel port."""
