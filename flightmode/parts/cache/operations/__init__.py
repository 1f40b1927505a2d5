"""What commands do for the cache."""
