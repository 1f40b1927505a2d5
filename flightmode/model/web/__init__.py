"""The web entry, and the sites behind it."""
