"""Checks that a command makes before and after it changes a cluster."""
