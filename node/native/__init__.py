"""The optional C extension: its sources, its build step, and the code that binds it to the Python classes."""
