"""Redis's compact binary encodings, compression and checksums."""
