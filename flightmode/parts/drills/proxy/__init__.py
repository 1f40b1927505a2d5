"""What the proxy does for drills."""
