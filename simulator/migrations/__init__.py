"""Runs the shipped rollout, hold and guard of a migration in virtual time, under faults."""
