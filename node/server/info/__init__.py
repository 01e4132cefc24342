"""Reports on the whole server: INFO and the DOCTOR commands."""
