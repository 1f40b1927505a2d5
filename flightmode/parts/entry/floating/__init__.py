"""Runs the hook that moves a floating address or announces an anycast one, and its recipes."""
