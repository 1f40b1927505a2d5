"""Builds the steward's duties."""
