"""Users, their ACL rules, authentication and the ACL log."""
