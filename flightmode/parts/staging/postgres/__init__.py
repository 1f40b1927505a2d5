"""Turns restored data into a staging copy that gives nothing of production away."""
