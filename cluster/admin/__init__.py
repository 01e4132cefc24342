"""Connect to a cluster as an operator: read its topology, create it and change its membership."""
