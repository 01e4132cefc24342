"""The driver of the cluster core, and the routing of commands by slot."""
