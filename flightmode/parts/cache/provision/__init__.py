"""What a host gets for the cache."""
