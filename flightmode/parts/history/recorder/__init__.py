"""A node's record of what happened, in one SQLite file.  See contributing/record.md."""
