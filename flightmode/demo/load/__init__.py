"""Clients that record what they were told, and the check that no commit was lost."""
