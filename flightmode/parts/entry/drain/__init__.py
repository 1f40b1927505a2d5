"""Drains and maintenance mode."""
