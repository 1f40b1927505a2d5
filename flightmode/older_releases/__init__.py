"""Code that serves only older releases."""
