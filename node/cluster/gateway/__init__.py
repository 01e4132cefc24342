"""The gateway, which presents a cluster as one server to clients without cluster support."""
