"""Inspects an existing server before it becomes a cluster's first node."""
