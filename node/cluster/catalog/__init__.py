"""The cluster's users, settings and module metadata, which every member stores. See docs/internals/catalog.md."""
