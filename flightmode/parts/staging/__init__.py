"""A scrubbed copy of the database, for trying things out."""
