"""The modules that every node loads. They use only the public API."""
