"""Checks whether PostgreSQL works, and whether it could become the primary."""
