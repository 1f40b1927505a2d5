"""Counts and lists things, for messages."""

from collections.abc import Sequence


def format_count(count: float, noun: str, plural: str = "") -> str:
    """Return `1 step` or `2 steps`, with a rounded count. Pass `plural` for an irregular noun."""
    whole = round(count)
    return f"{whole} {noun if whole == 1 else plural or f'{noun}s'}"


def join_first_names(names: Sequence[str], most: int) -> str:
    """Return `a, b and 3 more`: at most `most` names, and the count of the rest."""
    more = f" and {len(names) - most} more" if len(names) > most else ""
    return ", ".join(names[:most]) + more
