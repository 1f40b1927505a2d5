"""Formats the durations in the story of an incident."""

from flightmode.model.duration import duration


def format_duration(lasted_s: float) -> str:
    """Return a text like `duration`, but never "0.0 s": what is told has happened."""
    return "under 0.1 s" if lasted_s < 0.05 else duration(lasted_s)
