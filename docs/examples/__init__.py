"""Example applications and their tests."""
