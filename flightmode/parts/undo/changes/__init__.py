"""Reads from the WAL which transactions changed which tables."""
