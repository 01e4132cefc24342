"""Memory management: eviction, active expiry and defragmentation."""
