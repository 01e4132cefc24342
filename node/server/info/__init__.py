"""Reports on the whole server: INFO, the Prometheus metrics and the DOCTOR commands."""
