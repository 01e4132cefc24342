"""The asyncio and Trio clients."""
