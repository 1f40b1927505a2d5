"""The name of the application's role in PostgreSQL."""

from typing import Final

APP: Final = "app"
"""The role that every cluster has."""
