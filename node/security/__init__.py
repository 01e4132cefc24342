"""Authentication, ACLs and TLS."""
