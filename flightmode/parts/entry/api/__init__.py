"""What the nodes' API serves for the web entry."""
