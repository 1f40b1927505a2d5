"""Quotes text for HAProxy's configuration."""

import re

from flightmode.errors import HaproxyRefuses
from flightmode.model.web.entry_controller_settings import EntrySettings


def quote_word(text: str) -> str:
    """Return text as one word of the configuration, in which no character is special."""
    if re.search(r"[\x00-\x1f\x7f]", text):
        raise HaproxyRefuses(f"{text!r} has a control character")
    return "'" + text.replace("'", "'\\''") + "'"


def quote_socket(settings: EntrySettings, name: str) -> str:
    """Return the address of a socket in the entry's run directory."""
    return quote_word(f"unix@{settings.run_dir}/{name}")
