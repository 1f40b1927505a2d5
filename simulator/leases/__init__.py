"""Runs the shipped keeper of a worker's lease in virtual time, under faults."""
