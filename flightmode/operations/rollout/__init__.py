"""Commands that change a running cluster, one machine at a time."""
