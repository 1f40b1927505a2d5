"""What the nodes' API serves for jobs."""
