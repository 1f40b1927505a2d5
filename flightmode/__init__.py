"""Flightmode: PostgreSQL that stays up by itself on a few cheap servers."""

from flightmode.version import build_version

__version__ = build_version()
