"""What a node needs from its machine: clocks, files, memory figures, the log and platform-specific calls."""

import os

if not hasattr(os, "fork"):
    raise ImportError("pyredis-cluster's nodes need Linux or macOS. On Windows, use WSL. The clients work without it.")
