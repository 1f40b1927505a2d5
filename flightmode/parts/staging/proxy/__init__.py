"""What the proxy does for the staging copy."""
