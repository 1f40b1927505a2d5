"""The staging site."""
