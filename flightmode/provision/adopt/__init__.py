"""Makes an existing Debian PostgreSQL the first node."""
