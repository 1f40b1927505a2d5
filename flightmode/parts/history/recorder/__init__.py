"""A node's record of what happened, in one SQLite file.  See docs/reference/record.md."""
