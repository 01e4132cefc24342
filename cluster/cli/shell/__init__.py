"""Talking to nodes by hand: what `call` and `open` share with each other, and nobody else needs."""
