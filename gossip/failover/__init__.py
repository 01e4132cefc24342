"""Elections, role changes and slot handoff."""
