"""What commands do for the staging copy."""
