"""Makes untrusted text safe to print, because a name can contain terminal control characters.

An escape code clears the screen, a line break forges a line, and a direction mark reverses the
words around it.
"""

from typing import Any


def escape_unprintable(text: str, keep: str = "") -> str:
    """Replace each unprintable character with its escape, such as `\\x1b`.

    The characters in `keep` stay unchanged, for example the line breaks of a multi-line text.
    """
    if text.isprintable():
        return text
    return "".join(each if each.isprintable() or each in keep else _escape_character(each) for each in text)


def _escape_character(character: str) -> str:
    return character.encode("unicode_escape").decode("ascii")


def escape_json_strings(value: Any) -> Any:
    """Apply `escape_unprintable` to every string in a JSON value, including the keys."""
    if isinstance(value, str):
        return escape_unprintable(value)
    if isinstance(value, dict):
        return {escape_json_strings(key): escape_json_strings(each) for key, each in value.items()}
    if isinstance(value, (list, tuple)):
        return type(value)(escape_json_strings(each) for each in value)
    return value
