"""Memory management: eviction, active expiry, lazy freeing and defragmentation."""
