"""Keeps and fetches WAL, and keeps logical slots current."""
