"""Drills, and the faults that they make."""
