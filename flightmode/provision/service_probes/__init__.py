"""Asks the running services of a host whether they work."""
