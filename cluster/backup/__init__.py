"""Create and restore cluster-wide backups."""
