"""Move slots between shards and repair interrupted moves."""
