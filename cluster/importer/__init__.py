"""Copy a Redis or Valkey deployment into a cluster while it is in use, and compare the two."""
