"""Formats the durations in the story of an incident."""

from flightmode.model.text.format_duration import humanize_duration


def format_duration(lasted_s: float) -> str:
    """Return a text like `humanize_duration`, but never "0.0 s": what is told has happened."""
    return "under 0.1 s" if lasted_s < 0.05 else humanize_duration(lasted_s)
