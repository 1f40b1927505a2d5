"""Puts a number in front of a noun, for messages."""


def format_count(count: float, noun: str, plural: str = "") -> str:
    """Return `1 step` or `2 steps`, with a rounded count. Pass `plural` for an irregular noun."""
    whole = round(count)
    return f"{whole} {noun if whole == 1 else plural or f'{noun}s'}"
