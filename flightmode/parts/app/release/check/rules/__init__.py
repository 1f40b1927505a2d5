"""Judges what the probe has found.  Pure."""
