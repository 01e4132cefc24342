"""The commit barrier, which keeps clients from seeing a write that a failure could still undo."""
