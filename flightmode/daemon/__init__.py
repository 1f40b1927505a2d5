"""Assembles the long-running programs.  Only this package chooses the real implementations."""
