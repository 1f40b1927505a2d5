"""The commands that steps are made of."""
