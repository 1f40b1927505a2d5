"""A release that is built from source."""
