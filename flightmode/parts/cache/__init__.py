"""A cache and queue server with its own failover."""
