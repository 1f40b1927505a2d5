"""What the steward does for drills."""
