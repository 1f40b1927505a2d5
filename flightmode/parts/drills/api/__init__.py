"""What the nodes' API serves for drills."""
