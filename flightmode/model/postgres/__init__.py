"""One PostgreSQL server and its data directory."""
