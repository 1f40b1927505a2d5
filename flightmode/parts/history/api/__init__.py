"""What the nodes' API serves for the record."""
