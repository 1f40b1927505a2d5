"""Drills: faults made on purpose, and a rebuild from backups on spare machines."""
