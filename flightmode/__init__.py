"""Flightmode: PostgreSQL that stays up by itself on a few cheap servers."""

from flightmode.version import stamped

__version__ = stamped()
