"""The settings of the server process: its title, limits, priority, supervision and crash log."""
