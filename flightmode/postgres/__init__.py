"""Operates the local PostgreSQL: its processes, files, settings and status."""
