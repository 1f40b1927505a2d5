"""The rules of the cache.  Pure."""
