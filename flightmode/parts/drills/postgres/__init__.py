"""The SQL for drills."""
