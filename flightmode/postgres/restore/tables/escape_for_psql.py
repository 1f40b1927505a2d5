"""Rewrites SQL so that it still works after it was printed and pasted into psql."""

import re
from typing import Final

_TOKEN: Final = re.compile(
    r"""(?P<name>"(?:[^"]|"")*")
      | (?<![\w$])E'(?P<escaped>(?:[^'\\]|''|\\.)*)'
      | (?P<string>'(?:[^']|'')*')
      | (?<![\w$])(?P<tag>\$\w*\$)(?P<body>.*?)(?P=tag)""",
    re.VERBOSE | re.DOTALL,
)


def escape_for_psql(sql: str) -> str:
    """Write control characters in names and strings as Unicode escapes.

    The terminal output would replace them, and psql takes a tab as a request for completion.
    """
    return _TOKEN.sub(_escape_token, sql)


def _escape_token(token: re.Match[str]) -> str:
    text, keep = token[0], "" if token["name"] else "\n"
    if all(each.isprintable() or each in keep for each in text):
        return text
    if token["escaped"] is not None:
        return _escape_unprintable(text, keep, "\\U{:08X}")
    if token["tag"]:
        text = "'" + token["body"].replace("'", "''") + "'"
    return "U&" + _escape_unprintable(text.replace("\\", "\\\\"), keep, "\\+{:06X}")


def _escape_unprintable(text: str, keep: str, form: str) -> str:
    return "".join(each if each.isprintable() or each in keep else form.format(ord(each)) for each in text)
