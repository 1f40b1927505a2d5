"""Removes the values from a statement, because they may be passwords or customers' data."""

import re
from typing import Final

from flightmode.model.text.printable import escape_unprintable

_TOKEN: Final = re.compile(
    r"""
      (?P<space> \s+ | --[^\n\r]* | /\*(?:(?!/\*|\*/).)*\*/ )
    | (?P<value> '(?:[^'\\]|'')*+' | \d[\w.]* | (?<=password\s)"[^"]*"
        | (?P<tag>\$(?:[^\W\d]\w*)?\$).*?(?-i:(?P=tag)) )
    | (?P<plain> "[^"]*" | [^\W\d][\w$]* | \$\d+ | (?!/\*)[^'"$] )
    """,
    re.VERBOSE | re.DOTALL | re.IGNORECASE,
)
_COLUMNS: Final = re.compile(r"^(SELECT) .{30,}? (FROM) ", re.IGNORECASE)


def mask_sql_values(statement: str, longest: int = 500) -> str:
    """Return the statement on one line, with `?` for each value and without comments.

    It ends with `…` where the end of a value is uncertain: PostgreSQL cuts long statements off,
    and the meaning of a backslash depends on a setting of the session.
    """
    parts, at = [" "], 0
    while token := _TOKEN.match(statement, at):
        part = " " if token["space"] else "?" if token["value"] else token["plain"]
        if part != " " or parts[-1] != " ":
            parts.append(part)
        at = token.end()
    text = escape_unprintable("".join(parts).strip()) + ("…" if at < len(statement) else "")
    if len(text) > longest:
        text = _COLUMNS.sub(r"\1 … \2 ", text)
    return text if len(text) <= longest else f"{text[: longest - 1]}…"
