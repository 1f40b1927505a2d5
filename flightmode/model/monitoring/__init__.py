"""What the cluster finds, records and reports about itself."""
