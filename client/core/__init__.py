"""The sans-IO client: routing, retries, transactions, caching and subscriptions."""
