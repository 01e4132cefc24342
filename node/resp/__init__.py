"""The RESP protocol: request parsing, reply encoding and string quoting."""
