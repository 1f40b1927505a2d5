"""Writes and checks PostgreSQL's configuration."""
