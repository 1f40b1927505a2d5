"""What a host has now."""
