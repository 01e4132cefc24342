"""Compare the bundled clients with other Python clients."""
