"""Runs PostgreSQL's programs, and reads and writes its files."""
