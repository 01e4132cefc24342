"""Run a test once for each fault at each of its commands. This package runs in the test process.

`plan` chooses the runs and writes the report. Each run has a `block`, which injects its fault. `function` repeats a
plain function, and `pytest_item` a test together with its fixtures.
"""
