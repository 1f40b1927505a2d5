"""What a host gets for the staging copy."""
