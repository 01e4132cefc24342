"""Benchmarks against redis-server (`make bench`) and a per-stage command profiler (`make profile`)."""
