"""The SQL for jobs."""
