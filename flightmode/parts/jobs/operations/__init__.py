"""What commands do for jobs."""
