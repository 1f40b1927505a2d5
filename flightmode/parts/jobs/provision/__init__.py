"""What a host gets for jobs."""
