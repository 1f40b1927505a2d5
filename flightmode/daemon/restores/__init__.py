"""Builds what a restore needs on a node."""
