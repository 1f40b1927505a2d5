"""Servers that run restored data beside the cluster."""
