"""What the steward does for the cache."""
