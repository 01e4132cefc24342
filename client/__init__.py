"""Cluster clients: a sans-IO routing core with drivers for threads, asyncio and Trio."""
