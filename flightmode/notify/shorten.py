"""Cuts a text to the length that a service accepts."""

from bisect import bisect_right
from collections.abc import Callable
from typing import Final

GAP: Final = " […]"


def truncate_middle(text: str, most: int, size: Callable[[str], int] = len) -> str:
    """Cut out the middle of a text, so that its `size` is at most `most`.

    The last lines stay whole, because they have the command and the way to acknowledge.  They get
    up to two thirds of the room.  The cut never splits a character.
    """
    if size(text) <= most:
        return text
    head, tail = text, ""
    while "\n" in head:
        rest, _, line = head.rpartition("\n")
        if size(f"\n{line}{tail}") > most * 2 // 3:
            break
        head, tail = rest, f"\n{line}{tail}"
    lengths = range(1, min(len(head), most) + 1)
    kept = bisect_right(lengths, most, key=lambda length: size(head[:length] + GAP + tail))
    return head[:kept] + GAP + tail


def utf16_length(text: str) -> int:
    """Measure a text as Telegram does: an emoji counts twice."""
    return len(text.encode("utf-16-le", "replace")) // 2
