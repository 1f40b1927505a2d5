"""The roles, databases and extensions of [databases]."""
