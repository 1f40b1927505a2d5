"""What the nodes' API serves for the application."""
