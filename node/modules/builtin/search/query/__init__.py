"""The query language: requests, their syntax, and the plans that they are parsed into."""
