"""Configuration: the table of redis.conf directives, parsing and rewriting."""
