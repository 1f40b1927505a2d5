"""Moves a database into the cluster, or out of it."""
