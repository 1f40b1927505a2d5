"""What commands do for drills."""
