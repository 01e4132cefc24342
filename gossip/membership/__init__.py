"""Joining and leaving, and the dissemination of member records."""
