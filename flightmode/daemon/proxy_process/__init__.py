"""What the proxy's process does beside its data path."""
