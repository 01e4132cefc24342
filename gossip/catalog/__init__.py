"""Agreement on the versions of the catalog. Its entries never enter the core."""
