"""What the steward does for jobs."""
