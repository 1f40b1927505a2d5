"""The rules of the web entry.  Pure: they get the time as input."""
