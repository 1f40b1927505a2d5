"""Connections to PostgreSQL, and the SQL that they send."""
