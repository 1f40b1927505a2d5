"""What a host gets for drills."""
