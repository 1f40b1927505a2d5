"""The repository of backups: pgBackRest, driven as a program."""
