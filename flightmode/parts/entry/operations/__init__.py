"""The commands of the web entry."""
