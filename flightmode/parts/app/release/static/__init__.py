"""The static files of the last releases."""
