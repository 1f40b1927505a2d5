"""Checks of the site as a whole."""
