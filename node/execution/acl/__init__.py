"""Authentication, the registry of users and the ACL log."""
