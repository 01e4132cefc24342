"""What a node needs from its machine: clocks, files, memory figures, the log and platform-specific calls."""
