"""Puts a number in front of a noun, for messages."""


def counted(count: float, noun: str, plural: str = "") -> str:
    """`1 step`, `2 steps`.  Pass `plural` if it is not the noun with an s.  Rounds the count."""
    whole = round(count)
    return f"{whole} {noun if whole == 1 else plural or f'{noun}s'}"
