"""Lists what has changed in the database, and repairs a mistake from the backups."""
