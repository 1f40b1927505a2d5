"""Talks to HAProxy: its master socket, and its check of a configuration."""
