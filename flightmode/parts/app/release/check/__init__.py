"""Checks a release before it gets customers."""
