"""Scheduled jobs that run on exactly one machine."""
