"""What the steward does for the staging copy."""
