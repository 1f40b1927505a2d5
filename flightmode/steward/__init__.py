"""The steward: all the work of a cluster that a failover doesn't need."""
